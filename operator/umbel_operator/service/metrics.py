"""The metrics of the hub's operator, about itself and about each job. They stay when a job's server and its own metrics
are gone.

The values of all labels are known beforehand, and no silo is named. The names of a job's metrics begin with
``fl_federatedjob_``, so that they are not added to those of the job's server.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    Histogram,
    Metric,
    disable_created_metrics,
    generate_latest,
)
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from umbel.common.contracts import failure_report, job_states
from umbel.errors import UmbelError
from umbel.server.curve import MOST_POINTS
from umbel.server.telemetry.container_collector import register_resource_metrics
from umbel.status.categories import Category
from umbel.status.job_reasons import ENDINGS, STATES

SILO_STATES = ("Ready", "Unknown", "Invited", "Suspended")
PHASES = ("Progressing", job_states.SUSPENDED, *job_states.ENDED)
WAITING = tuple(row.name for row in STATES.values() if row.waits_for)
WRONG_RESULT = "WrongResult"  # stands for every failure code
OTHER = "Other"  # stands for a reason of another release
FAILURES = (*(row.name for row in ENDINGS.values() if row.can_fail), WRONG_RESULT, OTHER)
RELEASED = ("train", "evaluate")
ERRORS = ("ApplyFailed", "Unreachable", "AccessError", "Fault")
MAX_JOBS = 500  # the most jobs that have metrics of their own
MAX_CURVE_SERIES = 20_000  # the most series that the learning curves of all jobs have together
NOT_READY = tuple(dict.fromkeys(category.counted_as for category in Category if category.counted_as))
STAGES = ("invited", "full", "partial", "declined", "timed_out", "lost")
# A point's round is a value and not a label, so that a job does not make new series in every round.
POINTS = tuple(str(place) for place in range(MOST_POINTS))


@dataclass(frozen=True)
class MetricDeclaration:
    """The declaration of one Prometheus metric.

    Attributes:
        labels: The possible values of each label, or ``()`` if the job defines the values.
    """

    help: str
    labels: Mapping[str, tuple[str, ...]] = field(default_factory=dict)


OF_A_JOB: Final[Mapping[str, MetricDeclaration]] = {
    "fl_federatedjob_status_phase": MetricDeclaration(
        "1 for the phase that the job's status shows.", {"phase": PHASES}
    ),
    "fl_federatedjob_waiting": MetricDeclaration("1 for the reason why no round can open or end.", {"reason": WAITING}),
    "fl_federatedjob_failed": MetricDeclaration("1 for the reason why the job has failed.", {"reason": FAILURES}),
    "fl_federatedjob_round": MetricDeclaration("The last committed round in the job's status."),
    "fl_federatedjob_rounds_target": MetricDeclaration(
        "spec.rounds.total, or the length of a script's loop; absent if unknown, or for an analysis or a program."
    ),
    "fl_federatedjob_rounds_abandoned_in_a_row": MetricDeclaration("Attempts abandoned since the last commit."),
    "fl_federatedjob_rounds_withheld_in_a_row": MetricDeclaration(
        "Committed rounds, up to the last, that each withheld a declared metric; at most 20."
    ),
    "fl_federatedjob_rounds_lack_silos": MetricDeclaration("1 while the job warns of rounds that lacked a silo."),
    "fl_federatedjob_start_timestamp_seconds": MetricDeclaration("Unix time since when the job is active."),
    "fl_federatedjob_deadline_timestamp_seconds": MetricDeclaration(
        "Unix time when spec.activeDeadlineSeconds have passed."
    ),
    "fl_federatedjob_completion_timestamp_seconds": MetricDeclaration("Unix time of the job's end."),
    "fl_federatedjob_server_ready": MetricDeclaration(
        "1 when the operator reaches the job's server; absent while it waits for an approval or its turn."
    ),
    "fl_federatedjob_silos": MetricDeclaration("Silos of the job.", {"state": ("ready", "not_ready")}),
    "fl_federatedjob_certificate_earliest_expiry_timestamp_seconds": MetricDeclaration(
        "Unix time when the first of the certificates of the job's silos ends, while the job goes on."
    ),
    "fl_federatedjob_model_loss": MetricDeclaration("Last released mean loss.", {"phase": RELEASED}),
    "fl_federatedjob_model_metric": MetricDeclaration(
        "Last released mean of a declared metric.", {"phase": RELEASED, "metric": ()}
    ),
    "fl_federatedjob_curve_round": MetricDeclaration("The round of a point of the learning curve.", {"point": POINTS}),
    "fl_federatedjob_curve_loss": MetricDeclaration(
        "Released mean loss in the round of a point.", {"point": POINTS, "phase": RELEASED}
    ),
    "fl_federatedjob_curve_metric": MetricDeclaration(
        "Released mean of a declared metric in the round of a point.",
        {"point": POINTS, "phase": RELEASED, "metric": ()},
    ),
    "fl_federatedjob_privacy_epsilon": MetricDeclaration("The epsilon that the job has spent, at its delta."),
    "fl_federatedjob_privacy_epsilon_budget": MetricDeclaration("spec.privacy.differentialPrivacy.epsilon."),
    "fl_federatedjob_round_duration_seconds": MetricDeclaration(
        "Time per committed round over the last 20 attempts, without the time in which no round could open."
    ),
    "fl_federatedjob_round_clients": MetricDeclaration("Members of the last released round.", {"stage": STAGES}),
    "fl_federatedjob_silos_not_ready": MetricDeclaration(
        "Silos whose client should run and does not.", {"reason": NOT_READY}
    ),
    "fl_federatedjob_silos_failing": MetricDeclaration("Silos that keep failing.", {"reason": failure_report.REASONS}),
}

MetricValues = Mapping[tuple[str, tuple[str, ...]], float]
"""The values of one job's metrics, by the metric's name and the values of its labels."""


class UndeclaredLabel(UmbelError, ValueError):
    """A metric or a label's value is not declared."""


def checked(figures: MetricValues) -> MetricValues:
    """Checks a job's metric values against their declarations, and returns the values unchanged.

    Raises:
        UndeclaredLabel: If a metric, a label or a label's value is not declared.
    """
    for name, values in figures:
        declared = OF_A_JOB.get(name)
        if declared is None:
            raise UndeclaredLabel(f"{name} is not declared")
        if len(values) != len(declared.labels):
            raise UndeclaredLabel(f"{name} has the labels {list(declared.labels)}")
        for value, allowed in zip(values, declared.labels.values(), strict=True):
            if allowed and value not in allowed:
                raise UndeclaredLabel(f"{name} cannot be {value!r}")
    return figures


class _Jobs(Collector):
    """The metrics of all jobs, as they were set last."""

    def __init__(self) -> None:
        self.shown: Mapping[tuple[str, str], MetricValues] = {}

    def collect(self) -> Iterable[Metric]:
        families = {
            name: GaugeMetricFamily(name, declared.help, labels=["fl_namespace", "fl_job", *declared.labels])
            for name, declared in OF_A_JOB.items()
        }
        for job, figures in self.shown.items():
            for (name, values), number in figures.items():
                families[name].add_metric([*job, *values], number)
        return families.values()


class HubMetrics:
    """The registry of all metrics of an operator. Metrics without a value show 0."""

    def __init__(self, version: str) -> None:
        disable_created_metrics()  # type: ignore[no-untyped-call]
        self.registry = CollectorRegistry()
        register_resource_metrics(self.registry)
        self._of_jobs = _Jobs()
        self.registry.register(self._of_jobs)
        self._reconciles = Histogram(
            "fl_reconcile_duration_seconds", "Duration of a reconcile.", ["kind"], registry=self.registry
        )
        self._errors = Counter(
            "fl_reconcile_errors", "Reconciles that failed.", ["kind", "reason"], registry=self.registry
        )
        self._silos = Gauge("fl_silos", "Silos of the hub, by state.", ["state"], registry=self.registry)
        self._jobs = Gauge("fl_jobs", "FederatedJobs of the hub, by phase.", ["phase"], registry=self.registry)
        self._unlisted = Gauge(
            "fl_jobs_unlisted",
            f"FederatedJobs beyond {MAX_JOBS}, without metrics of their own.",
            registry=self.registry,
        )
        self._ca = Gauge(
            "fl_authority_expiry_timestamp_seconds",
            "Unix time when the certificate of the hub's CA expires.",
            registry=self.registry,
        )
        self.ca_lost = Gauge(
            "fl_authority_lost", "1 if the Secret with the hub's CA is missing or corrupt.", registry=self.registry
        )
        self.backup_time = Gauge(
            "fl_backup_timestamp_seconds",
            "Unix time of the newest scheduled backup, or of the schedule's installation.",
            registry=self.registry,
        )
        self.backup_outdated = Gauge(
            "fl_backup_keys_outdated",
            "1 if the newest scheduled backup lacks the current keys of the CA or of a silo.",
            registry=self.registry,
        )
        self.watches_refused = Gauge(
            "fl_operator_watches_refused", "Watches that the API server refuses now.", registry=self.registry
        )
        self._echo = Gauge(
            "fl_operator_watch_echo_timestamp_seconds",
            "When the operator last saw its own heartbeat come back on a watch.",
            registry=self.registry,
        )
        build = Gauge("fl_build_info", "Version of the operator.", ["version"], registry=self.registry)
        build.labels(version).set(1)
        self._reconciles.labels("FederatedJob")
        for reason in ERRORS:
            self._errors.labels("FederatedJob", reason)

    def reconciled(self, kind: str, seconds: float) -> None:
        self._reconciles.labels(kind).observe(seconds)

    def failed(self, kind: str, reason: str) -> None:
        self._errors.labels(kind, reason if reason in ERRORS else "Fault").inc()

    def silos(self, counts: Mapping[str, int]) -> None:
        for state in SILO_STATES:
            self._silos.labels(state).set(counts.get(state, 0))

    def jobs(self, counts: Mapping[str, int]) -> None:
        for phase in PHASES:
            self._jobs.labels(phase).set(counts.get(phase, 0))

    def show(self, jobs: Mapping[tuple[str, str], MetricValues], unlisted: int = 0) -> None:
        """Replaces the metrics of all jobs.

        Args:
            jobs: The values of each job, by namespace and name.

        Raises:
            UndeclaredLabel: If a metric, a label or a label's value is not declared.
        """
        self._of_jobs.shown = {job: checked(figures) for job, figures in jobs.items()}
        self._unlisted.set(unlisted)

    def ca_expires(self, at: float) -> None:
        self._ca.set(at)

    def echoed(self, now: float) -> None:
        self._echo.set(now)

    def text(self) -> bytes:
        return generate_latest(self.registry)
