"""The dashboard of one job. `job_summary` has its first screen; here are the collapsed rows below it."""

from __future__ import annotations

from collections.abc import Sequence

from grafana_foundation_sdk.builders import dashboard

from umbel_monitoring import job_summary
from umbel_monitoring.alerts import CERTIFICATE_HOURS
from umbel_monitoring.dashboards import (
    JOB,
    SELECTED,
    by_job,
    either,
    job_variables,
    new_dashboard,
    per_interval,
    resource_graphs,
)
from umbel_monitoring.panels import BAD, GOOD, Panel, Query, graph, number, states

HOUR = 3600


def build() -> dashboard.Dashboard:
    description = "One FederatedJob. Numbers derived from members move only when a round is released."
    details = [
        ("Rounds", [_phase(), *_rounds()]),
        ("Model over time", _model()),
        ("Members", [*_members(), _next_return()]),
        ("Server", [*_server(), _certificates()]),
    ]
    return new_dashboard(JOB, description, "24h", job_summary.rows(), job_variables(one=True), details)


def _over_recent_rounds(query: str) -> str:
    """Returns the query over the shortest WINDOW in which a round was released. A histogram moves only then, so a
    round of hours would otherwise be a lone point."""
    short, *longer = (f"{query.replace('WINDOW', window)} >= 0" for window in ("$__rate_interval", "1h", "6h", "2d"))
    return f"{short} or ({' or '.join(longer)}) and on () {by_job('fl_job_round')}"


def _quantile(share: float, histogram: str) -> str:
    rate = f"rate({histogram}_bucket{{{SELECTED}}}[WINDOW])"
    return _over_recent_rounds(f"histogram_quantile({share}, sum by (le) ({rate}))")


def _mean(histogram: str, label: str = "") -> str:
    by = f" by ({label})" if label else ""
    total, count = (f"sum{by} (rate({histogram}_{part}{{{SELECTED}}}[WINDOW]))" for part in ("sum", "count"))
    return _over_recent_rounds(f"{total} / {count}")


def _phase() -> Panel:
    return states(
        "Phase",
        "What the server does.",
        Query(by_job("fl_job_status_phase", "max", "phase"), "{{phase}}"),
        {"0": ("no", "transparent"), "1": ("yes", "blue")},
    )


def _certificates() -> Panel:
    pool = by_job("fl_pool_certificate_expiry_timestamp_seconds", "min")
    silos = by_job("fl_silo_certificate_earliest_expiry_timestamp_seconds", "min")
    return number(
        "First certificate expires in",
        "Covers the server, and the connected silos or the pool. The hub renews all but a pool's certificate.",
        "s",
        Query(f"({pool} or {silos}) - time()", "silos"),
        Query(f"{by_job('fl_server_certificate_expiry_timestamp_seconds', 'min')} - time()", "server"),
        steps=[(None, BAD), (CERTIFICATE_HOURS * HOUR, GOOD)],
        width=8,
    ).no_value("n/a")


def _next_return() -> Panel:
    seconds_left = f"{by_job('fl_devices_next_return_timestamp_seconds')} - time()"
    return number(
        "First resting device returns in",
        "Only the devices of a pool rest, for spec.pool.restSeconds after they have trained.",
        "s",
        Query(f"{seconds_left} or 0 * {by_job('fl_job_round')}"),
        words={0: "none is resting"},
        width=8,
    ).no_value("n/a")


def _rounds() -> Sequence[Panel]:
    return [
        graph(
            "Rounds committed",
            "And spec.rounds.total, which may be changed while the job runs.",
            "none",
            Query(either("fl_job_round", "fl_federatedjob_round"), "committed"),
            Query(either("fl_job_rounds_target", "fl_federatedjob_rounds_target") + " > 0", "total"),
        ),
        graph(
            "Attempts closed",
            "By outcome. An abandoned one leaves the model as it was and is opened again.",
            "none",
            Query(per_interval("fl_rounds_total", "outcome"), "{{outcome}}"),
            stacked=True,
        ),
        graph(
            "Round duration",
            "From opening to release.",
            "s",
            Query(_mean("fl_round_duration_seconds"), "mean"),
            Query(_quantile(0.9, "fl_round_duration_seconds"), "90 %"),
        ),
        graph(
            "Where the time goes",
            "Mean seconds of each step of a round.",
            "s",
            Query(_mean("fl_round_phase_duration_seconds", "phase"), "{{phase}}"),
            stacked=True,
        ),
        graph(
            "Cohort of the last round",
            "What became of those invited to the last released round.",
            "none",
            Query(by_job("fl_round_clients", "max", "stage", where='stage!="invited"'), "{{stage}}"),
            stacked=True,
        ),
        graph(
            "Updates cut short",
            "Partial and full updates. If most are partial, spec.rounds.timeoutSeconds is too short.",
            "none",
            Query(per_interval("fl_client_updates_total", "outcome", where='outcome=~"full|partial"'), "{{outcome}}"),
            stacked=True,
        ),
        graph(
            "Examples behind the last round",
            "Only where they are above the privacy threshold.",
            "short",
            Query(by_job("fl_round_examples"), "examples"),
        ),
    ]


def _model() -> Sequence[Panel]:
    return [
        graph(
            "Loss",
            "Released means, of training and of evaluation.",
            "short",
            Query(either("fl_model_loss", "fl_federatedjob_model_loss", "phase"), "{{phase}}"),
            minimum=None,
        ),
        graph(
            "Metrics",
            "Released means, as spec.metrics declares them.",
            "short",
            Query(
                either("fl_model_metric", "fl_federatedjob_model_metric", "phase", "metric"),
                "{{metric}} ({{phase}})",
            ),
            minimum=None,
        ),
        graph(
            "Update norm",
            "2-norm of the last released mean update.",
            "short",
            Query(by_job("fl_model_update_norm"), "norm"),
        ),
        graph(
            "Privacy budget",
            "The ε that the job has spent, and that of spec.privacy.differentialPrivacy. Other jobs have none.",
            "short",
            Query(either("fl_privacy_epsilon", "fl_federatedjob_privacy_epsilon"), "spent"),
            Query(either("fl_privacy_epsilon_budget", "fl_federatedjob_privacy_epsilon_budget"), "budget"),
        ),
    ]


def _members() -> Sequence[Panel]:
    return [
        graph(
            "Members",
            "The job's silos, connected or absent. Queued and paused silos are also absent. For a pool, its connected "
            "and its resting devices.",
            "none",
            Query(f"{by_job('fl_devices', 'max', 'state')} or on () {by_job('fl_silos', 'max', 'state')}", "{{state}}"),
            Query(by_job("fl_silos_queued"), "queued"),
            Query(by_job("fl_silos_paused"), "paused"),
        ),
        graph(
            "Rounds in a row without a silo",
            "Rounds that lack a silo's update, or its evaluation. Always 0 unless every round asks every silo.",
            "none",
            Query(by_job("fl_job_rounds_missing_silos_in_a_row", "max", "phase"), "{{phase}}"),
        ),
        graph(
            "Updates refused",
            "By reason.",
            "none",
            Query(per_interval("fl_client_updates_rejected_total", "reason"), "{{reason}}"),
            stacked=True,
        ),
        graph(
            "Metrics withheld",
            "Values that were not released, by reason.",
            "none",
            Query(per_interval("fl_metrics_withheld_total", "reason"), "{{reason}}"),
            stacked=True,
        ),
        graph(
            "Session requests",
            "By outcome. Unidentified: without a certificate of the hub's CA.",
            "none",
            Query(per_interval("fl_join_requests_total", "outcome"), "{{outcome}}"),
            stacked=True,
        ),
        graph(
            "Calls",
            "By method and answer.",
            "reqps",
            Query(
                f"sum by (method, code) (rate(fl_grpc_requests_total{{{SELECTED}}}[$__rate_interval])) > 0",
                "{{method}} {{code}}",
            ),
        ),
        graph(
            "Bytes moved",
            "Models down to members, updates up, and what encoding has saved of the updates.",
            "Bps",
            Query(
                f"sum by (direction) (rate(fl_transfer_bytes_total{{{SELECTED}}}[$__rate_interval]))", "{{direction}}"
            ),
            Query(f"sum(rate(fl_update_saved_bytes_total{{{SELECTED}}}[$__rate_interval]))", "saved"),
        ),
    ]


def _server() -> Sequence[Panel]:
    return [
        graph(
            "How long an update is held",
            "Time from an update's first byte until it is added to the sum and overwritten.",
            "s",
            Query(_quantile(0.5, "fl_update_residency_seconds"), "median"),
            Query(_quantile(0.99, "fl_update_residency_seconds"), "99 %"),
        ),
        graph(
            "Updates held",
            (
                "Bytes of single updates in memory, as of the last release or flush. It should be zero while the "
                "server is idle."
            ),
            "bytes",
            Query(by_job("fl_server_update_buffer_bytes"), "held"),
        ),
        graph(
            "Checkpoint age",
            "Since the model was last written to disk.",
            "s",
            Query(f"time() - {by_job('fl_checkpoint_last_success_timestamp_seconds')}", "age"),
        ),
        graph(
            "Checkpoints not written",
            "By reason. The round is abandoned when a second and a third try fail too.",
            "none",
            Query(per_interval("fl_checkpoint_failures_total", "reason"), "{{reason}}"),
            stacked=True,
        ),
        *resource_graphs(("Memory", "CPU"), f"fl_job_round{{{SELECTED}}}", width=8),
    ]
