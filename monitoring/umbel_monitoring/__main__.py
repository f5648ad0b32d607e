"""Writes what the charts ship: the dashboards, the rules, and the values that they need."""

import json
from pathlib import Path
from typing import Any

from grafana_foundation_sdk.builders.dashboard import Dashboard
from grafana_foundation_sdk.cog.encoder import JSONEncoder

from umbel_monitoring import alerts, fleet, job_dashboard, rule, silo_dashboard
from umbel_monitoring.dashboards import JOB, JOBS, SILO

CHARTS = Path(__file__).parents[2] / "helm"


def files() -> dict[str, str]:
    """Returns the content of each generated file, by its path in the folder of the charts."""
    dashboards = {
        f"umbel-hub/dashboards/{JOBS}.json": fleet.build(),
        f"umbel-hub/dashboards/{JOB}.json": job_dashboard.build(),
        f"umbel-silo/dashboards/{SILO}.json": silo_dashboard.build(),
    }
    found = {name: _as_json(built) for name, built in dashboards.items()}
    head = "# Made by `make monitoring` from monitoring/umbel_monitoring/alerts.py.\n"
    found["umbel-hub/rules/umbel.yaml"] = head + rule.template(alerts.GROUPS)
    found["umbel-hub/rules/values.yaml"] = head + rule.commented(alerts.GROUPS)
    found["umbel-silo/rules/umbel.yaml"] = head + rule.template(alerts.SILO_GROUPS)
    return found


def _as_json(builder: Dashboard) -> str:
    text = JSONEncoder().encode(builder.build())
    return json.dumps(json.loads(text, object_hook=without_placement), sort_keys=True, indent=2) + "\n"


def without_placement(part: dict[str, Any]) -> dict[str, Any]:
    """The SDK gives every link this placement, with which Grafana 12 hides it in a menu."""
    return {key: value for key, value in part.items() if (key, value) != ("placement", "inControlsMenu")}


def main() -> None:
    for name, content in files().items():
        path = CHARTS / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)


if __name__ == "__main__":
    main()
