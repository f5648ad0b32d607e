"""The dashboard of the whole hub. It shows the jobs' progress, and the health of silos, certificates and operator."""

from __future__ import annotations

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
    description = "All jobs of an Umbel hub. Numbers derived from members move only when a round is released."
    content = [("Now", _now()), ("Rounds", _rounds()), ("Model", _model())]
    details = [("Refused and withheld", _refusals()), ("Servers", _servers()), ("Hub", _hub())]
    return new_dashboard(JOBS, description, "24h", content, job_variables(one=False), details)


def _of_recent_jobs(server: str, operator: str, *labels: str, where: str = "") -> str:
    """Returns a query for a server's metric. The operator's metric continues the series for an hour after the job's
    end, so that a job that was never scraped appears too, and old jobs do not fill the graph."""
    return f"({either(server, operator, *labels, where=where)} unless on (fl_namespace, fl_job) {LONG_ENDED})"


def _now() -> Sequence[Panel]:
    return [
        number(
            "Alerts firing",
            "Umbel's own alerts, as Prometheus sees them.",
            "none",
            Query('count(ALERTS{alertname=~"Umbel.+", alertstate="firing"}) or vector(0)'),
            steps=[(None, GOOD), (1, BAD)],
        ),
        number(
            "Jobs by phase",
            "FederatedJobs of the hub.",
            "none",
            Query("sum by (phase) (fl_jobs)", "{{phase}}"),
        ),
        number(
            "Silos",
            "Silos of the hub, by what their agents say. Unknown: silent for 40 s.",
            "none",
            Query('sum by (state) (fl_silos{fl_job=""})', "{{state}}"),
        ),
        number(
            "First certificate expires in",
            "Covers all running jobs. A certificate lives 24 h and is renewed at two thirds.",
            "s",
            Query(f"min({by_job(EARLIEST, 'min')}) - time()"),
            steps=[(None, BAD), (CERTIFICATE_HOURS * HOUR, GOOD)],
        ),
        number(
            "CA expires in",
            "The hub's certificate authority, which signs for servers and silos.",
            "s",
            Query("min(fl_authority_expiry_timestamp_seconds > 0) - time()"),
            steps=[(None, BAD), (CA_DAYS * DAY, GOOD)],
        ),
        number(
            "Operator heartbeat age",
            "Since the operator's heartbeat last came back to it on a watch of the hub's API.",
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
            "Jobs that wait for their turn, because older jobs use their silos.",
            "none",
            Query(f"sum({queued})"),
            width=8,
            height=3,
        ).no_value("0"),
        number(
            "Approvals pending",
            "Answers that silos' administrators have yet to give: one for each job and silo.",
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
        "As their status says; a job links to its own dashboard. The deadline is spec.activeDeadlineSeconds.",
        {"fl_namespace": "Namespace", "fl_job": "Job", "phase": "Phase"},
        [
            Column("", phase_or_wait(by_job("fl_federatedjob_status_phase", "max", "phase"))),
            Column("Round", by_job("fl_federatedjob_round")),
            Column("of", by_job("fl_federatedjob_rounds_target")),
            Column(
                "Deadline in",
                f"{by_job('fl_federatedjob_deadline_timestamp_seconds')} - time() and {PROGRESSING}",
                "s",
                [(None, BAD), (HOUR, SOON), (DAY, "text")],
            ),
            Column("Silos ready", by_job("fl_federatedjob_silos", where='state="ready"')),
            Column("not ready", by_job("fl_federatedjob_silos", where='state="not_ready"')),
            Column("failing", f"sum by (fl_namespace, fl_job) ({FAILING})", steps=[(None, "text"), (1, BAD)]),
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
            "Committed rounds, of spec.rounds.total. An analysis appears when it is Complete.",
            "percentunit",
            Query(progress(committed, total), A_JOB),
            link=to_job(),
        ),
        graph(
            "Time to the round's deadline",
            "While a round trains or is evaluated. Below zero: its server hangs.",
            "s",
            Query(f"({by_job('fl_round_deadline_timestamp_seconds')} > 0) - time()", A_JOB),
            minimum=None,
            steps=[(None, BAD), (0, "transparent")],
            link=to_job(),
        ),
        graph(
            "Rounds closed",
            "Attempts, by outcome. An abandoned one leaves the model as it was.",
            "none",
            Query(per_interval("fl_rounds_total", "outcome"), "{{outcome}}"),
            stacked=True,
        ),
        graph(
            "What became of invitations",
            "Full and partial updates count; the others declined, were too late, or lost their session.",
            "none",
            Query(per_interval("fl_client_updates_total", "outcome"), "{{outcome}}"),
            stacked=True,
            width=12,
        ),
        graph(
            "Members connected",
            "How many members are connected to each job's server.",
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
            "Released mean loss of evaluation.",
            "short",
            Query(loss, A_JOB),
            minimum=None,
            link=to_job(),
            width=12,
        ),
        graph(
            "Metrics",
            "Released means of evaluation, as spec.metrics declares them.",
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
            "Updates refused",
            "By reason. A transfer may be refused and then sent again.",
            "none",
            Query(per_interval("fl_client_updates_rejected_total", "reason"), "{{reason}}"),
            stacked=True,
            width=12,
        ),
        graph(
            "Metrics withheld",
            "Values that were not released, by reason: below a privacy threshold, repeated, not finite, not declared.",
            "none",
            Query(per_interval("fl_metrics_withheld_total", "reason"), "{{reason}}"),
            stacked=True,
            width=12,
        ),
    ]


def _servers() -> Sequence[Panel]:
    return [
        graph(
            "Bytes moved",
            "Models down to members, updates up. Counted when a round is released, or once a minute between rounds.",
            "Bps",
            Query(
                f"sum by (direction) (rate(fl_transfer_bytes_total{{{SELECTED}}}[$__rate_interval]))", "{{direction}}"
            ),
        ),
        graph(
            "Checkpoint age",
            "Since the model was last written to disk. Every commit writes one.",
            "s",
            Query(f"time() - {by_job('fl_checkpoint_last_success_timestamp_seconds')}", A_JOB),
            link=to_job(),
        ),
        graph(
            "Updates held",
            (
                "Bytes of single updates in memory, as of the last release or flush. It should be zero while the "
                "server is idle."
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
            "The hub's silos. `kubectl get silos` names them.",
            "none",
            Query('sum by (state) (fl_silos{fl_job=""})', "{{state}}"),
            width=6,
        ),
        graph(
            "Certificates expire in",
            "The first of each job's. Renewed at two thirds of their life.",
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
                for share, name in ((0.5, "median"), (0.99, "99 %"))
            ),
            width=6,
        ),
        graph(
            "Reconcile errors",
            "By kind and reason. Each is tried again, with growing pauses.",
            "none",
            Query(increments("fl_reconcile_errors_total", "kind", "reason", beside=OPERATOR), "{{kind}} {{reason}}"),
            stacked=True,
            width=6,
        ),
        *resource_graphs(("Operator's memory", "Operator's CPU"), OPERATOR, width=12),
    ]
