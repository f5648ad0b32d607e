"""Brings an edit of a job's timeouts, or of its number of silos, to its running server. Pure."""

from umbel.manifest.changes import count_training_silos, presence
from umbel_operator.hub.observed import Timeouts
from umbel_operator.hub.planning.view import JobView


def timeouts_to_send(view: JobView) -> Timeouts:
    """Leaves out the values that a server of 0.10 would refuse, and with them the whole request."""
    spec = view.job.spec
    editable = view.observed.server.reported.editable
    newer = {**presence(spec.rounds), "trainingSilos": count_training_silos(spec)}
    return {
        "timeoutSeconds": spec.rounds.timeout_seconds,
        "graceSeconds": spec.rounds.grace_seconds,
        "gatherSeconds": spec.rounds.gather_seconds,
        "evaluationTimeoutSeconds": spec.evaluation.timeout_seconds,
        **{name: value for name, value in newer.items() if name in editable},
    }
