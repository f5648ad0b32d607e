"""Writes what the chart ships: the two dashboards, the rules, and the values that they need."""

from __future__ import annotations

from pathlib import Path

from grafana_foundation_sdk.cog.encoder import JSONEncoder

from umbel_monitoring import alerts, fleet, job_dashboard, rule
from umbel_monitoring.dashboards import JOB, JOBS

CHART = Path(__file__).parents[2] / "helm/umbel-hub"


def files() -> dict[str, str]:
    """Returns the content of each generated file, by its path in the chart."""
    encoder = JSONEncoder(sort_keys=True, indent=2)
    dashboards = {JOBS: fleet.build(), JOB: job_dashboard.build()}
    found = {f"dashboards/{uid}.json": encoder.encode(built.build()) + "\n" for uid, built in dashboards.items()}
    head = "# Made by `make monitoring` from monitoring/umbel_monitoring/alerts.py.\n"
    found["rules/umbel.yaml"] = head + rule.template(alerts.GROUPS)
    found["rules/values.yaml"] = head + rule.commented(alerts.GROUPS)
    return found


def main() -> None:
    for name, content in files().items():
        path = CHART / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)


if __name__ == "__main__":
    main()
