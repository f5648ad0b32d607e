"""Brings an edit of a job's timeouts, or of its number of silos, to its running server. Pure."""

from umbel.manifest.changes import count_training_silos, presence
from umbel_operator.hub.observed import Timeouts
from umbel_operator.hub.planning.view import JobView


def timeouts_to_send(view: JobView) -> Timeouts:
    spec = view.job.spec
    return {
        "timeoutSeconds": spec.rounds.timeout_seconds,
        "graceSeconds": spec.rounds.grace_seconds,
        "gatherSeconds": spec.rounds.gather_seconds,
        "evaluationTimeoutSeconds": spec.evaluation.timeout_seconds,
        **presence(spec.rounds),
        "trainingSilos": count_training_silos(spec),
    }
