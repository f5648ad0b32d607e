"""The dashboard of the whole hub. It shows the jobs' progress, and the health of silos, certificates and operator."""

from collections.abc import Sequence

from grafana_foundation_sdk.builders import dashboard

from umbel_monitoring.alerts import CA_DAYS, CERTIFICATE_HOURS, HEARTBEAT_SECONDS
from umbel_monitoring.dashboards import (
    JOBS,
    OPERATOR,
    SELECTED,
    by_job,
    counts,
    either,
    increments,
    job_variables,
    new_dashboard,
    per_interval,
    phase_or_wait,
    progress,
    resource_graphs,
    to_job,
    to_job_of_row,
)
from umbel_monitoring.panels import BAD, GOOD, SOON, Column, Panel, Query, graph, number, rows

A_JOB = "{{fl_namespace}}/{{fl_job}}"
EARLIEST = "fl_federatedjob_certificate_earliest_expiry_timestamp_seconds"
PROGRESSING = by_job("fl_federatedjob_status_phase", where='phase="Progressing"') + " == 1"
FAILING = by_job("fl_federatedjob_silos_failing", "max", "reason")
HOUR = 3600
DAY = 86400
LONG_ENDED = f"time() - {by_job('fl_federatedjob_completion_timestamp_seconds')} > {HOUR}"


def build() -> dashboard.Dashboard:
    description = "All jobs of an Umbel hub. Values derived from clients are updated only when a round is released."
    content = [("Overview", _now()), ("Rounds", _rounds()), ("Model", _model())]
    details = [("Rejected updates and withheld metrics", _refusals()), ("Servers", _servers()), ("Hub", _hub())]
    return new_dashboard(JOBS, description, "24h", content, job_variables(one=False), details)


def _of_recent_jobs(server: str, operator: str, *labels: str, where: str = "") -> str:
    """Returns a query for a server's metric. The operator's metric continues the series for an hour after the job's
    end, so that a job that was never scraped appears too, and old jobs do not fill the graph."""
    return f"({either(server, operator, *labels, where=where)} unless on (fl_namespace, fl_job) {LONG_ENDED})"


def _now() -> Sequence[Panel]:
    return [
        number(
            "Alerts firing",
            "Umbel alerts that are firing in Prometheus.",
            "none",
            Query('count(ALERTS{alertname=~"Umbel.+", alertstate="firing"}) or vector(0)'),
            steps=[(None, GOOD), (1, BAD)],
        ),
        number(
            "Jobs by phase",
            "All FederatedJobs on the hub.",
            "none",
            Query("sum by (phase) (fl_jobs)", "{{phase}}"),
        ),
        number(
            "Silos",
            "Silos by the state that their agents report. Unknown means no heartbeat for 40 s.",
            "none",
            Query('sum by (state) (fl_silos{fl_job=""})', "{{state}}"),
        ),
        number(
            "Next certificate expiry",
            "Time until the earliest expiry among all running jobs. A certificate is valid for 24 h, and is renewed "
            "after two thirds of its lifetime.",
            "s",
            Query(f"min({by_job(EARLIEST, 'min')}) - time()"),
            steps=[(None, BAD), (CERTIFICATE_HOURS * HOUR, GOOD)],
        ),
        number(
            "CA expires in",
            "The hub's certificate authority, which signs the certificates of servers and silos.",
            "s",
            Query("min(fl_authority_expiry_timestamp_seconds > 0) - time()"),
            steps=[(None, BAD), (CA_DAYS * DAY, GOOD)],
        ),
        number(
            "Operator heartbeat age",
            "Time since the operator last received its own heartbeat through a watch on the Kubernetes API.",
            "s",
            Query("time() - max(fl_operator_watch_echo_timestamp_seconds)"),
            steps=[(None, GOOD), (HEARTBEAT_SECONDS / 2, SOON), (HEARTBEAT_SECONDS, BAD)],
        ),
        *_held_up(),
        _jobs(),
    ]


def _held_up() -> Sequence[Panel]:
    queued = by_job("fl_federatedjob_waiting", where='reason="WaitingForTurn"')
    unapproved = by_job("fl_federatedjob_silos_not_ready", where='reason="ApprovalPending"')
    failing = f"sum by (reason) ({FAILING} unless on (fl_namespace, fl_job) {LONG_ENDED})"
    return [
        number(
            "Jobs queued",
            "Jobs that are waiting because older jobs are using their silos.",
            "none",
            Query(f"sum({queued})"),
            width=8,
            height=3,
        ).no_value("0"),
        number(
            "Approvals pending",
            "Requests that are waiting for a silo administrator's decision, counted once per job and silo.",
            "none",
            Query(f"sum({unapproved})"),
            steps=[(None, "text"), (1, SOON)],
            width=8,
            height=3,
        ).no_value("0"),
        number(
            "Silos failing",
            "Silos that keep failing, by reason. A silo counts once for each job, until an hour after that job's end.",
            "none",
            Query(counts(failing), "{{reason}}"),
            steps=[(None, "text"), (1, BAD)],
            text="value_and_name",
            width=8,
            height=3,
        ).no_value("0"),
    ]


def _jobs() -> Panel:
    return rows(
        "Jobs",
        "The status of each job. Click a job to open its dashboard. The deadline is spec.activeDeadlineSeconds.",
        {"fl_namespace": "Namespace", "fl_job": "Job", "phase": "Phase"},
        [
            Column("", phase_or_wait(by_job("fl_federatedjob_status_phase", "max", "phase"))),
            Column("Round", by_job("fl_federatedjob_round")),
            Column("Total rounds", by_job("fl_federatedjob_rounds_target")),
            Column(
                "Deadline in",
                f"{by_job('fl_federatedjob_deadline_timestamp_seconds')} - time() and {PROGRESSING}",
                "s",
                [(None, BAD), (HOUR, SOON), (DAY, "text")],
            ),
            Column("Silos ready", by_job("fl_federatedjob_silos", where='state="ready"')),
            Column("Silos not ready", by_job("fl_federatedjob_silos", where='state="not_ready"')),
            Column("Silos failing", f"sum by (fl_namespace, fl_job) ({FAILING})", steps=[(None, "text"), (1, BAD)]),
            Column("Abandoned in a row", by_job("fl_federatedjob_rounds_abandoned_in_a_row")),
            Column("Loss", by_job("fl_federatedjob_model_loss", where='phase="evaluate"'), "short", decimals=4),
        ],
        to_job_of_row(),
        leads="fl_job",
    ).height(7)


def _rounds() -> Sequence[Panel]:
    committed = _of_recent_jobs("fl_job_round", "fl_federatedjob_round")
    total = either("fl_job_rounds_target", "fl_federatedjob_rounds_target")
    return [
        graph(
            "Progress",
            "Committed rounds as a share of spec.rounds.total. An analysis appears when it is Complete.",
            "percentunit",
            Query(progress(committed, total), A_JOB),
            link=to_job(),
        ),
        graph(
            "Time to round deadline",
            "Shown during training and evaluation. A negative value means that the server is stuck.",
            "s",
            Query(f"({by_job('fl_round_deadline_timestamp_seconds')} > 0) - time()", A_JOB),
            minimum=None,
            steps=[(None, BAD), (0, "transparent")],
            link=to_job(),
        ),
        graph(
            "Round attempts by outcome",
            "An abandoned attempt leaves the model unchanged, and the round is retried.",
            "none",
            Query(per_interval("fl_rounds_total", "outcome"), "{{outcome}}"),
            stacked=True,
        ),
        graph(
            "Invitations by outcome",
            "Full and partial updates are aggregated. The other clients declined, timed out or disconnected.",
            "none",
            Query(per_interval("fl_client_updates_total", "outcome"), "{{outcome}}"),
            stacked=True,
            width=12,
        ),
        graph(
            "Connected clients",
            "The number of clients connected to each job's server.",
            "none",
            Query(by_job("fl_silos", where='state="connected"'), A_JOB),
            link=to_job(),
            width=12,
        ),
    ]


def _model() -> Sequence[Panel]:
    evaluated = 'phase="evaluate"'
    loss = _of_recent_jobs("fl_model_loss", "fl_federatedjob_model_loss", where=evaluated)
    metrics = _of_recent_jobs("fl_model_metric", "fl_federatedjob_model_metric", "metric", where=evaluated)
    return [
        graph(
            "Loss",
            "Mean evaluation loss.",
            "short",
            Query(loss, A_JOB),
            minimum=None,
            link=to_job(),
            width=12,
        ),
        graph(
            "Metrics",
            "Released evaluation values of the metrics in spec.metrics.",
            "short",
            Query(metrics, f"{A_JOB} {{{{metric}}}}"),
            minimum=None,
            link=to_job(),
            width=12,
        ),
    ]


def _refusals() -> Sequence[Panel]:
    return [
        graph(
            "Rejected updates",
            "Updates that the servers rejected, by reason. A client may retry a rejected upload.",
            "none",
            Query(per_interval("fl_client_updates_rejected_total", "reason"), "{{reason}}"),
            stacked=True,
            width=12,
        ),
        graph(
            "Withheld metrics",
            "Values that were not released, by reason. With missing_silo, a round lacked a silo, and shows only its "
            "loss. With incomplete, a metric lacked a silo or a patient.",
            "none",
            Query(per_interval("fl_metrics_withheld_total", "reason"), "{{reason}}"),
            stacked=True,
            width=12,
        ),
    ]


def _servers() -> Sequence[Panel]:
    return [
        graph(
            "Network traffic",
            "Model downloads (down) and update uploads (up). Counted when a round is released, or once a minute "
            "between rounds.",
            "Bps",
            Query(
                f"sum by (direction) (rate(fl_transfer_bytes_total{{{SELECTED}}}[$__rate_interval]))", "{{direction}}"
            ),
        ),
        graph(
            "Checkpoint age",
            "Time since the model was last written to disk. Every committed round writes a checkpoint.",
            "s",
            Query(f"time() - {by_job('fl_checkpoint_last_success_timestamp_seconds')}", A_JOB),
            link=to_job(),
        ),
        graph(
            "Update buffer size",
            (
                "Memory used by individual updates, as of the last release or flush. Should be zero while the server "
                "is idle."
            ),
            "bytes",
            Query(by_job("fl_server_update_buffer_bytes"), A_JOB),
            link=to_job(),
        ),
    ]


def _hub() -> Sequence[Panel]:
    return [
        graph(
            "Silos by state",
            "All silos of the hub. For their names, run `kubectl get silos`.",
            "none",
            Query('sum by (state) (fl_silos{fl_job=""})', "{{state}}"),
            width=6,
        ),
        graph(
            "Certificate expiry by job",
            "Time until each job's earliest expiry. Certificates are renewed after two thirds of their lifetime.",
            "s",
            Query(f"{by_job(EARLIEST, 'min')} - time()", A_JOB),
            steps=[(None, BAD), (CERTIFICATE_HOURS * HOUR, "transparent")],
            width=6,
            link=to_job(),
        ),
        graph(
            "Reconcile duration",
            "The median and the 99th percentile, by kind of object.",
            "s",
            *(
                Query(
                    f"histogram_quantile({share}, sum by (le, kind) "
                    "(rate(fl_reconcile_duration_seconds_bucket[$__rate_interval]) "
                    f"and on (job, instance) {OPERATOR}))",
                    f"{{{{kind}}}} {name}",
                )
                for share, name in ((0.5, "median"), (0.99, "p99"))
            ),
            width=6,
        ),
        graph(
            "Reconcile errors",
            "Failed reconciles, by kind and reason. Each is retried with backoff.",
            "none",
            Query(increments("fl_reconcile_errors_total", "kind", "reason", beside=OPERATOR), "{{kind}} {{reason}}"),
            stacked=True,
            width=6,
        ),
        *resource_graphs(("Operator memory", "Operator CPU"), OPERATOR, width=12),
    ]
