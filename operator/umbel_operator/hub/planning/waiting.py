"""Counts the silos of a job that are not ready, by a short, fixed list of causes. Pure.

Agents report many reasons, and newer agents may add more. The causes say who has to act.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable

from umbel.common.silo_causes import TAKING_SNAPSHOT
from umbel_operator.hub import reasons
from umbel_operator.hub.planning.participants import SiloStatus

STARTING = ("Pending", "Submitting", "Starting", "WaitingForCertificate", "WaitingForServer", "Preempted", "TimeLimit")
CAUSES = {
    **dict.fromkeys(reasons.UNAPPROVED, "ApprovalPending"),
    reasons.WAITING_FOR_TURN: reasons.WAITING_FOR_TURN,
    **dict.fromkeys((reasons.NO_SUCH_SILO, reasons.NOT_ADMITTED, reasons.SILO_SUSPENDED), "NotAdmitted"),
    **dict.fromkeys((reasons.NEVER_SEEN, reasons.AGENT_SILENT), "AgentSilent"),
    **dict.fromkeys(reasons.QUEUED, "Queued"),
    **dict.fromkeys((*STARTING, TAKING_SNAPSHOT, reasons.NO_REPORT, "Stopped", "Ending", "Suspended"), "Starting"),
    reasons.VERSION_MISMATCH: "Failing",
}


def causes(silos: Iterable[SiloStatus], busy: Collection[str] = ()) -> dict[str, int]:
    """Returns the number of silos for each cause that occurs.

    Args:
        busy: The silos in which other jobs come first.
    """
    return dict(sorted(Counter(_cause(silo, busy) for silo in silos if not silo.ready).items()))


def _cause(silo: SiloStatus, busy: Collection[str]) -> str:
    if busy and silo.participant.name in busy:
        return reasons.WAITING_FOR_TURN
    return CAUSES.get(silo.reason, "Failing" if silo.member else "Refused")
