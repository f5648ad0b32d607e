"""The dashboard of a silo's administrator. It needs only the metrics of that silo's own agent."""

from collections.abc import Sequence

from grafana_foundation_sdk.builders import dashboard

from umbel_monitoring.alerts import CERTIFICATE_HOURS
from umbel_monitoring.dashboards import SILO, counts, increments, label_variable, new_dashboard, resource_graphs
from umbel_monitoring.panels import BAD, GOOD, SOON, Column, Panel, Query, graph, number, rows

HOUR = 3600
SILENT_SECONDS = 40  # after this time without a heartbeat, the hub shows the silo as Unknown
AGENT = '{job="$agent"}'
CLIENTS = f"sum by (state) (fl_agent_clients{AGENT})"


def build() -> dashboard.Dashboard:
    description = "One silo, as its own agent reports it. These metrics are not sent to the hub."
    content = [
        ("Jobs", _jobs()),
        ("Deadlines", _deadlines()),
        ("Privacy budgets", _budgets()),
        ("Connection to the hub", _connection()),
    ]
    agent = label_variable("agent", "Agent", "label_values(fl_agent_clients, job)", one=True)
    resources = resource_graphs(("Agent memory", "Agent CPU"), f"fl_agent_clients{AGENT}", width=12)
    return new_dashboard(SILO, description, "24h", content, [agent], [("Agent", resources)])


def _jobs() -> Sequence[Panel]:
    refused = f"sum by (reason) (fl_agent_jobs_refused{AGENT})"
    return [
        number(
            "Waiting for your approval",
            "Jobs that cannot start here until you approve them. `umbel agent pending` lists them.",
            "none",
            Query(f"sum(fl_agent_approvals_pending{AGENT})"),
            steps=[(None, GOOD), (1, SOON)],
            height=8,
        ),
        number(
            "Rejected jobs",
            "Unfinished jobs that you denied, or that the site file or a privacy budget blocks.",
            "none",
            Query(counts(refused), "{{reason}}"),
            text="value_and_name",
            height=8,
        ),
        number(
            "Current jobs",
            "Jobs that the hub has assigned to this silo. NotAccepted means rejected or not yet approved.",
            "none",
            Query(f"{CLIENTS} > 0", "{{state}}"),
            text="value_and_name",
            height=8,
        ).no_value("None"),
        graph(
            "Jobs by state",
            "This silo's jobs by state, over time.",
            "none",
            Query(CLIENTS, "{{state}}"),
            stacked=True,
            width=12,
        ),
    ]


def _deadlines() -> Sequence[Panel]:
    missed, needed, allowed = (
        f"max by (task) (fl_agent_{name}{AGENT})"
        for name in ("deadlines_missed_in_a_row", "late_task_needed_seconds", "late_task_allowed_seconds")
    )
    return [
        number(
            "Consecutive missed deadlines",
            "The highest count among this silo's clients. The agent's log names the client.",
            "none",
            Query(missed, "{{task}}"),
            steps=[(None, GOOD), (1, SOON), (2, BAD)],
            text="value_and_name",
            width=12,
            height=6,
        ),
        graph(
            "Late task duration",
            "The minimum time that the late client needed, and its job's timeout. Both are 0 while no client is late.",
            "s",
            Query(needed, "{{task}} needed"),
            Query(allowed, "{{task}} allowed"),
            width=12,
        ).height(6),
    ]


def _budgets() -> Sequence[Panel]:
    spent, budget = (
        f"max by (dataset, unit) (fl_agent_privacy_{name}{AGENT})" for name in ("epsilon", "epsilon_budget")
    )
    table = rows(
        "Datasets with a budget",
        "A job's full ε is charged when the job starts. If ε spent is empty, the ledger is not open or cannot be "
        "read. `umbel agent ledger` lists the jobs.",
        {"dataset": "Dataset", "unit": "Unit"},
        [
            Column("ε spent", spent, decimals=3),
            Column("ε budget", budget),
            Column("Used", f"{spent} / {budget}", "percentunit", [(None, GOOD), (0.8, SOON), (0.99, BAD)]),
        ],
    )
    return [
        table.span(12).height(6),
        graph(
            "Budget used",
            "The ε spent, as a share of the budget.",
            "percentunit",
            Query(f"{spent} / {budget}", "{{dataset}}"),
            width=12,
        ).height(6),
    ]


def _connection() -> Sequence[Panel]:
    only_an_agent = f"fl_agent_hub_last_success_timestamp_seconds{AGENT}"  # the scrape job may include an operator
    errors = increments(f"fl_reconcile_errors_total{AGENT}", "reason", beside=only_an_agent)
    return [
        number(
            "Last heartbeat",
            "The time since the hub last accepted the agent's heartbeat, plus the age of the last scrape.",
            "s",
            Query(f"time() - max(fl_agent_hub_last_success_timestamp_seconds{AGENT} > 0)"),
            steps=[(None, GOOD), (2 * SILENT_SECONDS, BAD)],
            height=6,
        ).no_value("Never"),
        number(
            "Token expires in",
            "The agent's token for the hub. The agent renews it while it can reach the hub.",
            "s",
            Query(f"min(fl_agent_token_expiry_timestamp_seconds{AGENT} > 0) - time()"),
            steps=[(None, BAD), (HOUR, GOOD)],
            height=6,
        ).no_value("n/a"),
        number(
            "Next certificate expiry",
            "Time until the earliest expiry among the clients of unfinished jobs. Certificates are renewed after two "
            "thirds of their lifetime.",
            "s",
            Query(f"min(fl_agent_certificate_earliest_expiry_timestamp_seconds{AGENT} > 0) - time()"),
            steps=[(None, BAD), (CERTIFICATE_HOURS * HOUR, GOOD)],
            height=6,
        ).no_value("n/a"),
        graph(
            "Agent errors",
            "Failed reconciles, by source of the error: the hub, the silo, or the agent itself. Each is retried.",
            "none",
            Query(errors, "{{reason}}"),
            stacked=True,
            width=12,
        ).height(6),
    ]
