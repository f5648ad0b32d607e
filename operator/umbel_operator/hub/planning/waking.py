"""Decides when to wake a silo's paused client. Pure.

`agent/decisions/pausing.py` describes the handshake. A needless wake-up costs one start of the client, and a missing
one may cost the silo a round. So a client stays paused only while the server says that the job has no work for it.
"""

from umbel.common.contracts import job_states
from umbel.manifest.migration import has_rules_of
from umbel.status import silos as silo_rows
from umbel_operator.hub.planning.participants import SiloStatus
from umbel_operator.hub.planning.view import JobView


def pause_to_wake(view: JobView, silo: SiloStatus) -> str | None:
    """Returns ``spec.pausing.wake`` of the silo's FederatedClient, or None if the silo does not pause its clients."""
    name = silo.participant.name
    site = view.observed.silos[name]
    # On Slurm, a client also gives up its allocation while the job cannot reach its quorum.
    if not (site.pauses or (site.uses_slurm and has_rules_of(view.job, "0.11"))):
        return None
    if silo.pause and _has_work(view, name):
        return silo.pause
    # The last ID stays, because removing it would cost a write.
    spec = view.observed.clients.get(view.client(name), {}).get("spec", {})
    return str(spec.get("pausing", {}).get("wake", ""))


def _has_work(view: JobView, silo: str) -> bool:
    outcome = view.stage.outcome
    if outcome is not None:
        return outcome.type == job_states.COMPLETE  # only then is there a final model to fetch
    answer = view.observed.server.status
    if answer is None:  # a server that only the operator cannot reach goes on with its rounds
        return view.silence is not None and view.silence.is_reported
    (row,) = answer.rows_of([silo])
    return row.state not in (silo_rows.CONNECTED, silo_rows.PAUSED)
