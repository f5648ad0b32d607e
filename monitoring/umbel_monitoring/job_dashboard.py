"""The dashboard of one job. `job_summary` has its first screen; here are the collapsed rows below it."""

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
    description = "One FederatedJob. Values derived from clients are updated only when a round is released."
    details = [
        ("Rounds", [_phase(), *_rounds()]),
        ("Model over time", _model()),
        ("Clients", [*_members(), _next_return()]),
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
        "The server's current phase.",
        Query(by_job("fl_job_status_phase", "max", "phase"), "{{phase}}"),
        {"0": ("no", "transparent"), "1": ("yes", "blue")},
    )


def _certificates() -> Panel:
    pool = by_job("fl_pool_certificate_expiry_timestamp_seconds", "min")
    silos = by_job("fl_silo_certificate_earliest_expiry_timestamp_seconds", "min")
    return number(
        "Next certificate expiry",
        "Time until the earliest expiry among the server and the connected silos or the pool. The hub renews all "
        "certificates except a pool's.",
        "s",
        Query(f"({pool} or {silos}) - time()", "silos"),
        Query(f"{by_job('fl_server_certificate_expiry_timestamp_seconds', 'min')} - time()", "server"),
        steps=[(None, BAD), (CERTIFICATE_HOURS * HOUR, GOOD)],
        width=8,
    ).no_value("n/a")


def _next_return() -> Panel:
    seconds_left = f"{by_job('fl_devices_next_return_timestamp_seconds')} - time()"
    return number(
        "Next device available in",
        "Device pools only. After training, a device rests for spec.pool.restSeconds.",
        "s",
        Query(f"{seconds_left} or 0 * {by_job('fl_job_round')}"),
        words={0: "No resting devices"},
        width=8,
    ).no_value("n/a")


def _rounds() -> Sequence[Panel]:
    return [
        graph(
            "Rounds committed",
            "Committed rounds and spec.rounds.total, which can be changed while the job runs.",
            "none",
            Query(either("fl_job_round", "fl_federatedjob_round"), "committed"),
            Query(either("fl_job_rounds_target", "fl_federatedjob_rounds_target") + " > 0", "total"),
        ),
        graph(
            "Round attempts by outcome",
            "An abandoned attempt leaves the model unchanged, and the round is retried.",
            "none",
            Query(per_interval("fl_rounds_total", "outcome"), "{{outcome}}"),
            stacked=True,
        ),
        graph(
            "Round duration",
            "Time from the start of a round until its results are released.",
            "s",
            Query(_mean("fl_round_duration_seconds"), "mean"),
            Query(_quantile(0.9, "fl_round_duration_seconds"), "p90"),
        ),
        graph(
            "Round duration by phase",
            "Mean duration of each phase of a round.",
            "s",
            Query(_mean("fl_round_phase_duration_seconds", "phase"), "{{phase}}"),
            stacked=True,
        ),
        graph(
            "Last round's clients by outcome",
            "Clients invited to the last released round, by outcome.",
            "none",
            Query(by_job("fl_round_clients", "max", "stage", where='stage!="invited"'), "{{stage}}"),
            stacked=True,
        ),
        graph(
            "Full and partial updates",
            "If most updates are partial, spec.rounds.timeoutSeconds is too short.",
            "none",
            Query(per_interval("fl_client_updates_total", "outcome", where='outcome=~"full|partial"'), "{{outcome}}"),
            stacked=True,
        ),
        graph(
            "Examples in the last round",
            "Shown only if the count is above the privacy threshold.",
            "short",
            Query(by_job("fl_round_examples"), "examples"),
        ),
    ]


def _model() -> Sequence[Panel]:
    return [
        graph(
            "Loss",
            "Mean training and evaluation loss.",
            "short",
            Query(either("fl_model_loss", "fl_federatedjob_model_loss", "phase"), "{{phase}}"),
            minimum=None,
        ),
        graph(
            "Metrics",
            "Released values of the metrics in spec.metrics. A round that lacks a silo shows only its loss.",
            "short",
            Query(
                either("fl_model_metric", "fl_federatedjob_model_metric", "phase", "metric"),
                "{{metric}} ({{phase}})",
            ),
            minimum=None,
        ),
        graph(
            "Update norm",
            "L2 norm of the last released mean update.",
            "short",
            Query(by_job("fl_model_update_norm"), "norm"),
        ),
        graph(
            "Privacy budget",
            "The ε spent so far, and the budget in spec.privacy.differentialPrivacy. Empty without differential "
            "privacy.",
            "short",
            Query(either("fl_privacy_epsilon", "fl_federatedjob_privacy_epsilon"), "spent"),
            Query(either("fl_privacy_epsilon_budget", "fl_federatedjob_privacy_epsilon_budget"), "budget"),
        ),
    ]


def _members() -> Sequence[Panel]:
    return [
        graph(
            "Clients",
            "Connected and absent silos. Queued and paused silos also count as absent. For a pool, connected and "
            "resting devices.",
            "none",
            Query(f"{by_job('fl_devices', 'max', 'state')} or on () {by_job('fl_silos', 'max', 'state')}", "{{state}}"),
            Query(by_job("fl_silos_queued"), "queued"),
            Query(by_job("fl_silos_paused"), "paused"),
        ),
        graph(
            "Consecutive rounds with a missing silo",
            "Rounds that are missing a silo's update or evaluation. Always 0 if the job samples its clients.",
            "none",
            Query(by_job("fl_job_rounds_missing_silos_in_a_row", "max", "phase"), "{{phase}}"),
        ),
        graph(
            "Rejected updates",
            "Updates that the server rejected, by reason.",
            "none",
            Query(per_interval("fl_client_updates_rejected_total", "reason"), "{{reason}}"),
            stacked=True,
        ),
        graph(
            "Withheld metrics",
            "Values that were not released, by reason. With missing_silo, a round lacked a silo, and shows only its "
            "loss. With incomplete, a metric lacked a silo or a patient.",
            "none",
            Query(per_interval("fl_metrics_withheld_total", "reason"), "{{reason}}"),
            stacked=True,
        ),
        graph(
            "Session requests",
            "Session requests by outcome. An unidentified request has no certificate from the hub's CA.",
            "none",
            Query(per_interval("fl_join_requests_total", "outcome"), "{{outcome}}"),
            stacked=True,
        ),
        graph(
            "Request rate",
            "Requests per second, by method and status code.",
            "reqps",
            Query(
                f"sum by (method, code) (rate(fl_grpc_requests_total{{{SELECTED}}}[$__rate_interval])) > 0",
                "{{method}} {{code}}",
            ),
        ),
        graph(
            "Network traffic",
            "Model downloads (down), update uploads (up), and the upload traffic saved by compression.",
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
            "Update retention time",
            "Time from an update's first byte until it is added to the sum and overwritten.",
            "s",
            Query(_quantile(0.5, "fl_update_residency_seconds"), "median"),
            Query(_quantile(0.99, "fl_update_residency_seconds"), "p99"),
        ),
        graph(
            "Update buffer size",
            (
                "Memory used by individual updates, as of the last release or flush. Should be zero while the server "
                "is idle."
            ),
            "bytes",
            Query(by_job("fl_server_update_buffer_bytes"), "held"),
        ),
        graph(
            "Checkpoint age",
            "Time since the model was last written to disk.",
            "s",
            Query(f"time() - {by_job('fl_checkpoint_last_success_timestamp_seconds')}", "age"),
        ),
        graph(
            "Checkpoint failures",
            "Failed checkpoint writes, by reason. The round is abandoned after three failures.",
            "none",
            Query(per_interval("fl_checkpoint_failures_total", "reason"), "{{reason}}"),
            stacked=True,
        ),
        *resource_graphs(("Memory", "CPU"), f"fl_job_round{{{SELECTED}}}", width=8),
    ]
