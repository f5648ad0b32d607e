"""The agent's metrics, for the silo that runs it. They are sums over all clients and name no job, client or host.
The names of datasets come from the site file, so the hub cannot add series."""

from collections.abc import Sequence
from dataclasses import dataclass

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, disable_created_metrics, generate_latest

from umbel.client.reporting.lateness import EVALUATION, TRAINING, MissedDeadlines
from umbel.server.telemetry.container_collector import register_resource_metrics
from umbel.status import reasons
from umbel.status.categories import Category

STATES = ("Running", "Waiting", "Suspended", "Finished", "Failing", "NotAccepted")
REASONS = ("Hub", "Silo", "Program")
# The labels of fl_agent_jobs_refused. It counts every kind of denial as Denied.
REFUSALS = (*(row.name for row in reasons.REASONS.values() if row.category is Category.REFUSED), reasons.DENIED)


@dataclass(frozen=True, slots=True)
class OpenJob:
    """A job that has not ended.

    Attributes:
        decision: The reason of the silo's last decision about the job.
        expiry: The Unix time when the client's certificate expires, or None if the client has no certificate or may not
            run.
    """

    decision: str
    expiry: float | None = None


class AgentMetrics:
    """The registry of all metrics of an agent."""

    def __init__(self, version: str) -> None:
        disable_created_metrics()  # type: ignore[no-untyped-call]
        self.registry = CollectorRegistry()
        register_resource_metrics(self.registry)
        self.clients = Gauge("fl_agent_clients", "FederatedClients by state.", ["state"], registry=self.registry)
        self.errors = Counter(
            "fl_reconcile_errors", "Reconciles that failed.", ["kind", "reason"], registry=self.registry
        )
        self.reconcile_seconds = Histogram(
            "fl_reconcile_duration_seconds", "Duration of a reconcile.", ["kind"], registry=self.registry
        )
        self.writes = Counter("fl_agent_writes", "Writes to the hub and to the silo.", ["kind"], registry=self.registry)
        self.heard = Gauge(
            "fl_agent_hub_last_success_timestamp_seconds",
            "Time of the last heartbeat that the hub accepted.",
            registry=self.registry,
        )
        self.token = Gauge(
            "fl_agent_token_expiry_timestamp_seconds", "Expiry time of the hub token.", registry=self.registry
        )
        self.epsilon = self._gauge("privacy_epsilon", "The epsilon that a dataset has spent.", "dataset", "unit")
        self.epsilon_budget = self._gauge(
            "privacy_epsilon_budget", "The epsilon that a dataset may spend.", "dataset", "unit"
        )
        self._pending = self._gauge("approvals_pending", "Jobs waiting for the administrator's approval.")
        self._refused = self._gauge("jobs_refused", "Jobs that the silo refuses and that have not ended.", "reason")
        self._certificate = self._gauge(
            "certificate_earliest_expiry_timestamp_seconds", "When the first client certificate expires; 0: none."
        )
        self._missed = self._gauge(
            "deadlines_missed_in_a_row", "Most deadlines that any client has missed in a row.", "task"
        )
        self._allowed = self._gauge(
            "late_task_allowed_seconds", "Time allowed for that client's last late task.", "task"
        )
        self._needed = self._gauge(
            "late_task_needed_seconds", "Minimum time needed for that client's last late task.", "task"
        )
        build = Gauge("fl_build_info", "Version of the agent.", ["version"], registry=self.registry)
        build.labels(version).set(1)
        for state in STATES:
            self.clients.labels(state)
        for reason in REASONS:
            self.errors.labels("FederatedClient", reason)
        for kind in ("Hub", "Silo"):
            self.writes.labels(kind)
        self.show_open_jobs([])
        self.show_missed_deadlines([])

    def _gauge(self, name: str, help: str, *labels: str) -> Gauge:
        return Gauge(f"fl_agent_{name}", help, labels, registry=self.registry)

    def show_open_jobs(self, jobs: Sequence[OpenJob]) -> None:
        decisions = [job.decision for job in jobs]
        self._pending.set(sum(reasons.category_of(decision) is Category.APPROVAL for decision in decisions))
        for reason in REFUSALS:
            self._refused.labels(reason).set(decisions.count(reason))
        self._certificate.set(min((job.expiry for job in jobs if job.expiry is not None), default=0))

    def show_missed_deadlines(self, late: Sequence[tuple[str, MissedDeadlines]]) -> None:
        """Sets each task's metrics from the client that has missed the most deadlines.

        Args:
            late: Pairs of a task and one client's missed deadlines.
        """
        for task in (TRAINING, EVALUATION):
            candidates = (missed for missed_task, missed in late if missed_task == task)
            worst = max(candidates, key=lambda missed: missed.count, default=MissedDeadlines(0, 0, 0.0, None))
            self._missed.labels(task).set(worst.count)
            self._allowed.labels(task).set(worst.allowed_seconds)
            # Work that was stopped at the deadline needs at least what it was allowed.
            self._needed.labels(task).set(worst.needed_seconds or worst.allowed_seconds)

    def text(self) -> bytes:
        return generate_latest(self.registry)


def client_state(ready: str, reason: str, accepted: str) -> str:
    """Returns the state of a client, from its Ready and Accepted conditions."""
    if accepted == "False":
        return "NotAccepted"
    if ready == "True":
        return "Running"
    if reason in (reasons.SUSPENDED, reasons.FINISHED):
        return reason
    return "Failing" if reason and reasons.look_up(reason).needs_action else "Waiting"
