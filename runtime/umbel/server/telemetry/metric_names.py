"""The names, labels and label values of all metrics of the server. No other metric can be exported."""

import platform
from dataclasses import dataclass, field
from importlib.metadata import version
from typing import Literal

from umbel.aggregation import release
from umbel.common.contracts import job_states
from umbel.core import round_record
from umbel.server.storage import checkpoint_store
from umbel.wire import umbel_pb2 as pb

CONSTANT = ("fl_namespace", "fl_job")  # labels of every metric, which name the job
LABELS = frozenset(
    {
        "phase",
        "stage",
        "outcome",
        "reason",
        "state",
        "kind",
        "metric",
        "method",
        "code",
        "direction",
        "version",
        "grpc_version",
        "python_version",
    }
)
RELEASED = ("train", "evaluate")
OUTCOMES = ("full", "partial", "declined", "timed_out", "lost")
METHODS = ("GetModel", "PutUpdate", "PutEvaluation")
CODES = ("OK", "NOT_FOUND", "PERMISSION_DENIED", "FAILED_PRECONDITION", "INVALID_ARGUMENT", "UNAVAILABLE")
REJECTED = tuple(pb.RejectReason.keys()[1:])  # without the first one, which means that there is no reason
SECONDS: tuple[float, ...] = (0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 120, 300, 600, 1800, 3600)
SECONDS += tuple(3600 * hours for hours in (2, 3, 4, 6, 8, 12, 24, 48))


@dataclass(frozen=True)
class DeclaredMetric:
    """The declaration of one Prometheus metric.

    Attributes:
        labels: All possible values of each label. () stands for the names of the job's metrics.
        buffered: Whether the metric changes only when a round is released, or with the traffic that is published
            between rounds.
        when_known: Whether the metric is absent while its value is unknown or withheld. Other metrics begin at 0.
    """

    kind: Literal["gauge", "counter", "histogram"]
    help: str
    labels: dict[str, tuple[str, ...]] = field(default_factory=dict)
    buffered: bool = False
    when_known: bool = False


def _gauge(
    help: str, /, *, buffered: bool = False, when_known: bool = False, **labels: tuple[str, ...]
) -> DeclaredMetric:
    return DeclaredMetric("gauge", help, labels, buffered, when_known)


def _counter(help: str, /, *, buffered: bool = False, **labels: tuple[str, ...]) -> DeclaredMetric:
    return DeclaredMetric("counter", help, labels, buffered)


def _histogram(help: str, /, **labels: tuple[str, ...]) -> DeclaredMetric:
    return DeclaredMetric("histogram", help, labels, buffered=True)


METRICS: dict[str, DeclaredMetric] = {
    "fl_build_info": _gauge(
        "1.",
        version=(version("umbel"),),
        grpc_version=(version("grpcio"),),
        python_version=(platform.python_version(),),
    ),
    "fl_job_status_phase": _gauge("1 for the phase that the job is in.", phase=job_states.PHASES),
    "fl_job_round": _gauge("The last committed round."),
    "fl_job_rounds_target": _gauge("spec.rounds.total, or the length of a script's loop; absent if unknown."),
    "fl_privacy_epsilon": _gauge("The epsilon that the job has spent, at its delta.", when_known=True),
    "fl_privacy_epsilon_budget": _gauge("spec.privacy.differentialPrivacy.epsilon.", when_known=True),
    "fl_round_start_timestamp_seconds": _gauge("Unix time when the last released round opened."),
    "fl_job_round_timeout_seconds": _gauge("Time limit of a round, for training plus evaluation."),
    "fl_round_deadline_timestamp_seconds": _gauge(
        "Unix time of the current deadline; 0 if no round is open, or it waits for a queue."
    ),
    "fl_job_rounds_missing_silos_in_a_row": _gauge(
        "Rounds in a row that lack a silo's update, or its evaluation. 0 unless every round asks every silo.",
        phase=RELEASED,
    ),
    "fl_round_clients": _gauge("Members of the last released round.", buffered=True, stage=("invited", *OUTCOMES)),
    "fl_round_examples": _gauge("Examples behind the last released round.", buffered=True, when_known=True),
    "fl_model_loss": _gauge("Released mean loss of the model.", buffered=True, when_known=True, phase=RELEASED),
    "fl_model_metric": _gauge(
        "Released mean of a declared metric.", buffered=True, when_known=True, phase=RELEASED, metric=()
    ),
    "fl_model_update_norm": _gauge("2-norm of the last released mean update.", buffered=True, when_known=True),
    "fl_server_update_buffer_bytes": _gauge("Bytes of updates that the server was holding.", buffered=True),
    "fl_silos": _gauge("Members by state.", state=("connected", "absent")),
    "fl_devices": _gauge("Devices of a pool by state.", when_known=True, state=("connected", "resting")),
    "fl_devices_next_return_timestamp_seconds": _gauge(
        "Unix time when the first resting device returns.", when_known=True
    ),
    "fl_pool_certificate_expiry_timestamp_seconds": _gauge(
        "Unix time when the oldest certificate that the pool's devices use expires.", when_known=True
    ),
    "fl_silos_queued": _gauge("Absent members whose clients are waiting for an allocation at their sites."),
    "fl_silos_paused": _gauge("Absent members whose clients have paused."),
    "fl_round_waiting_for_queued_silos": _gauge("1 while the job cannot continue without a queued silo."),
    "fl_silo_certificate_earliest_expiry_timestamp_seconds": _gauge(
        "Unix time when the first of the connected silos' certificates ends.", when_known=True
    ),
    "fl_server_certificate_expiry_timestamp_seconds": _gauge(
        "Unix time when the server's own certificate ends.", when_known=True
    ),
    "fl_checkpoint_last_success_timestamp_seconds": _gauge("Unix time of the last checkpoint.", when_known=True),
    "fl_rounds_total": _counter(
        "Attempts at a round that have closed.", buffered=True, outcome=("committed", "abandoned")
    ),
    "fl_client_updates_total": _counter("Invitations to train, by outcome.", buffered=True, outcome=OUTCOMES),
    "fl_client_updates_rejected_total": _counter("Refused updates.", buffered=True, reason=REJECTED),
    "fl_transfer_bytes_total": _counter("Bytes of models and updates.", buffered=True, direction=("up", "down")),
    "fl_update_saved_bytes_total": _counter("Bytes that encoding has saved in updates.", buffered=True),
    "fl_metrics_withheld_total": _counter(
        "Values that were not released.", buffered=True, reason=(*release.REASONS, "not_recorded")
    ),
    "fl_join_requests_total": _counter(
        "Requests to join the job.", buffered=True, outcome=("accepted", "refused", "unidentified")
    ),
    "fl_checkpoint_failures_total": _counter(
        "Checkpoints or state files not written.", reason=checkpoint_store.WRITE_FAULTS
    ),
    "fl_grpc_requests_total": _counter("Calls from clients.", buffered=True, method=METHODS, code=CODES),
    "fl_round_duration_seconds": _histogram("Time from the opening of a round until its release."),
    "fl_round_phase_duration_seconds": _histogram("Time spent in each phase of a round.", phase=round_record.PHASES),
    "fl_update_residency_seconds": _histogram("Time from an update's first byte until it is added to the sum."),
}
