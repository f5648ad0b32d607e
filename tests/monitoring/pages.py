"""The shipped pages, read as Grafana would read them."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

CHARTS = Path(__file__).parents[2] / "helm"
FILES = sorted((CHARTS / "umbel-hub/dashboards").glob("*.json"))
JOB_FILE, SILO_FILE = CHARTS / "umbel-hub/dashboards/umbel-job.json", CHARTS / "umbel-silo/dashboards/umbel-silo.json"


@dataclass(frozen=True)
class Asked:
    """One query of one panel."""

    page: str
    panel: str
    letter: str
    expr: str
    instant: bool

    @property
    def said(self) -> str:
        """The query's name without its page, since the two pages share most panels."""
        return f"{self.panel} {self.letter}"

    def __str__(self) -> str:
        return f"{self.page}: {self.said}"


def read(path: Path) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(path.read_text("utf-8"))
    return found


def panels(page: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns the page's panels, also those of collapsed rows, without the row headers."""
    return [*open_panels(page), *(panel for row in page["panels"] for panel in row.get("panels", ()))]


def open_panels(page: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns the panels that are seen without opening a row."""
    return [panel for panel in page["panels"] if panel["type"] != "row"]


def queries(page: dict[str, Any]) -> Iterator[Asked]:
    for panel in panels(page):
        for target in panel["targets"]:
            yield Asked(
                page["uid"], panel["title"], target["refId"], target["expr"], bool(target.get("instant", False))
            )


CLOCK = re.compile(r"time\(\) - | - time\(\)")
ONLY_WITH_NOISE = "Privacy budget"  # a panel without data for other jobs
LIMITS = {"Memory B", "CPU B", "Operator memory B", "Operator CPU B"}  # which never change
# These queries count down to a fixed time, so only the clock changes their values.
ENDS = {
    *(
        "Next certificate expiry A",
        "Next certificate expiry B",
        "Certificate expiry by job A",
        "CA expires in A",
    ),
    *("Time to job deadline A", "Jobs D"),
}


def without_clock(expr: str) -> str:
    """Turns a time since or until an event into the time of the event, which does not move with the clock."""
    return CLOCK.sub("", expr)


def values_of_variables(page: dict[str, Any]) -> Iterator[tuple[str, str, str]]:
    """Name, selector and label of each variable whose values Grafana asks for."""
    for variable in page["templating"]["list"]:
        if variable["type"] == "query":
            found = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["definition"])
            assert found is not None
            yield variable["name"], found[1], found[2]


def substituted(text: str, **variables: str) -> str:
    """Substitutes variables as Grafana does before a query. Every variable must have a value. `$1` is
    PromQL's own."""
    for name, value in variables.items():
        text = text.replace(f"${name}", value)
    assert "$" not in text.replace("$1", ""), f"a variable without a value: {text}"
    return text
