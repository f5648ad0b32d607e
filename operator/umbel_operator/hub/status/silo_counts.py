"""Counts the silos of a job: those that are ready or queued, and the others by a short, fixed list of causes. Pure.

Agents report many reasons, and newer agents may add more. The causes say who has to act.
"""

from collections import Counter
from collections.abc import Collection, Iterable

from umbel.status import job_reasons as reasons
from umbel.status.categories import Category
from umbel.status.silos import CONNECTED, NONE
from umbel_operator.api.job_status import NO_SILOS, DevicesStatus, SiloEntry, SilosStatus
from umbel_operator.hub.planning.participants import SiloStatus
from umbel_operator.hub.planning.queued_silos import queued_or_requeuing
from umbel_operator.hub.planning.view import JobView

QUEUED = Category.QUEUED.counted_as


def count_silos(view: JobView, rows: tuple[SiloEntry, ...], devices: DevicesStatus | None) -> SilosStatus:
    """Builds status.silos. At the end of a job the last counts stay, although its clients are removed.

    Those counts may be too low, because agents report with a delay and a client ends before its job is Complete. So a
    Complete job counts at least the silos that the server had at the end, but none that was in no round.
    """
    outcome = view.stage.outcome
    before = view.before.silos
    answer = view.observed.server.reported
    ready, total = sum(silo.ready for silo in view.silos), len(view.silos)
    if outcome is not None and before != NO_SILOS:
        ready, total = before.ready, before.total
    if outcome is not None and outcome.type == reasons.COMPLETE:
        last_round = [entry.full + entry.partial for entry in answer.history[-1:]]
        missing = sum(row.rounds == NONE for row in rows)
        ready = min(total - missing, max(ready, answer.connected, *last_round))
    # The server also counts clients that have left the queue and still load their data.
    queued = max(len(find_queued(view)), answer.queued) if outcome is None and view.stage.clients == "Running" else 0
    summary = _summarize(devices) if devices else f"{ready}/{total}"
    return SilosStatus(ready=ready, total=total, summary=summary, queued=queued or None, rows=rows)


def _summarize(devices: DevicesStatus) -> str:
    """Builds a pool's status.silos.summary, which `kubectl get` prints. A space would shift its columns."""
    resting = f",resting={devices.resting},next={devices.next_return}" if devices.next_return else ""
    return f"connected={devices.connected}{resting}"


def find_queued(view: JobView) -> frozenset[str]:
    """Returns the silos that count as queued. An agent may still report a client that has connected meanwhile."""
    connected = {row.name for row in view.observed.server.reported.silos if row.state == CONNECTED}
    return queued_or_requeuing(view.silos, view.observed) - connected


def count_not_ready(view: JobView) -> dict[str, int]:
    """Counts the silos whose clients should run and do not, or for which the job waits."""
    if view.admission is None or view.stage.outcome is not None:
        return {}
    busy = view.admission.turn.busy if view.admission.turn else frozenset()
    waited_for = [silo for silo in view.silos if not silo.member or silo.participant.name in busy]
    return causes(waited_for if view.stage.waits else view.silos, busy, find_queued(view))


def causes(silos: Iterable[SiloStatus], busy: Collection[str] = (), queued: Collection[str] = ()) -> dict[str, int]:
    """Returns the number of silos for each cause that occurs.

    Args:
        busy: The silos in which other jobs come first.
        queued: The silos that count as queued, even if their clients are already being started.
    """
    return dict(sorted(Counter(_cause(silo, busy, queued) for silo in silos if not silo.ready).items()))


def _cause(silo: SiloStatus, busy: Collection[str], queued: Collection[str]) -> str:
    if busy and silo.participant.name in busy:
        return Category.TURN.counted_as
    if queued and silo.participant.name in queued:
        return QUEUED
    return silo.category.counted_as or ("Failing" if silo.member else "Refused")
