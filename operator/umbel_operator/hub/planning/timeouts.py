"""Brings an edit of a job's timeouts to its running server. Pure."""

from __future__ import annotations

from umbel.manifest.changes import presence
from umbel_operator.hub.observed import Timeouts
from umbel_operator.hub.planning.view import JobView


def timeouts_to_send(view: JobView) -> Timeouts:
    """Leaves out the flags for unset fields that a server of 0.10 would refuse, and with them the whole request."""
    spec = view.job.spec
    editable = (view.observed.server.status or {}).get("editable", ())
    return {
        "timeoutSeconds": spec.rounds.timeout_seconds,
        "graceSeconds": spec.rounds.grace_seconds,
        "gatherSeconds": spec.rounds.gather_seconds,
        "evaluationTimeoutSeconds": spec.evaluation.timeout_seconds,
        **{name: value for name, value in presence(spec.rounds).items() if name in editable},
    }
