"""Writes what the charts ship: the dashboards, the rules, and the values that they need."""

from __future__ import annotations

from pathlib import Path

from grafana_foundation_sdk.cog.encoder import JSONEncoder

from umbel_monitoring import alerts, fleet, job_dashboard, rule, silo_dashboard
from umbel_monitoring.dashboards import JOB, JOBS, SILO

CHARTS = Path(__file__).parents[2] / "helm"


def files() -> dict[str, str]:
    """Returns the content of each generated file, by its path in the folder of the charts."""
    encoder = JSONEncoder(sort_keys=True, indent=2)
    dashboards = {
        f"umbel-hub/dashboards/{JOBS}.json": fleet.build(),
        f"umbel-hub/dashboards/{JOB}.json": job_dashboard.build(),
        f"umbel-silo/dashboards/{SILO}.json": silo_dashboard.build(),
    }
    found = {name: encoder.encode(built.build()) + "\n" for name, built in dashboards.items()}
    head = "# Made by `make monitoring` from monitoring/umbel_monitoring/alerts.py.\n"
    found["umbel-hub/rules/umbel.yaml"] = head + rule.template(alerts.GROUPS)
    found["umbel-hub/rules/values.yaml"] = head + rule.commented(alerts.GROUPS)
    return found


def main() -> None:
    for name, content in files().items():
        path = CHARTS / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)


if __name__ == "__main__":
    main()
