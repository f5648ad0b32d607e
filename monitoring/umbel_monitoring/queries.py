"""Sends a dashboard's queries to a Prometheus, with Grafana's variables filled in."""

import json
import math
import re
import urllib.parse
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from umbel_monitoring.units import written

LABEL = re.compile(r"{{\s*(\w+)\s*}}")


@dataclass(frozen=True)
class Line:
    """One series of a query's result. ``times`` and ``values`` have no gaps."""

    labels: Mapping[str, str]
    name: str
    times: list[float]
    values: list[float]


@dataclass(frozen=True)
class Source:
    """A Prometheus server, and the time range to query it for.

    ``url``: the address of Prometheus; ``start``, ``end``: Unix time; ``step``: seconds between two points.
    """

    url: str
    start: float
    end: float
    step: float
    variables: Mapping[str, str]

    def lines(self, target: Mapping[str, Any]) -> list[Line]:
        """Returns the lines of one query. An instant query is evaluated only at the end of the range."""
        expr = target["expr"].replace("$__interval", f"{round(self.step * 1000)}ms")
        for name, value in self.variables.items():
            expr = expr.replace(f"${name}", value)
        if target.get("instant"):
            found = self._ask("query", query=expr, time=self.end)
            series = [(entry["metric"], [entry["value"]]) for entry in found]
        else:
            found = self._ask("query_range", query=expr, start=self.start, end=self.end, step=self.step)
            series = [(entry["metric"], entry["values"]) for entry in found]
        made = [_line(labels, points, target.get("legendFormat", "")) for labels, points in series]
        return [line for line in made if line.values]

    def _ask(self, path: str, **parameters: Any) -> list[Any]:
        address = f"{self.url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(address, timeout=60) as answer:
            found: list[Any] = json.load(answer)["data"]["result"]
        return found


def _line(labels: Mapping[str, str], points: list[Any], legend: str) -> Line:
    whole = [(float(at), float(value)) for at, value in points]
    kept = [(at, value) for at, value in whole if math.isfinite(value)]
    name = LABEL.sub(lambda match: labels.get(match[1], ""), legend)
    return Line(labels, name, [at for at, _ in kept], [value for _, value in kept])


def curve_lines(panel: Mapping[str, Any], source: Source) -> dict[str, list[tuple[float, float]]]:
    """Returns the (x, y) points of each line of a trend panel, as the panel's transformations arrange them."""
    (matrix,) = (step["options"] for step in panel["transformations"] if step["id"] == "groupingToMatrix")
    columns: dict[str, dict[str, float]] = {}
    for cell in source.lines(panel["targets"][0]):
        columns.setdefault(cell.labels[matrix["columnField"]], {})[cell.labels[matrix["rowField"]]] = cell.values[-1]
    x = columns.pop(panel["options"]["xField"], {})
    return {name: sorted((x[row], y) for row, y in cells.items()) for name, cells in sorted(columns.items())}


def stat_texts(panel: Mapping[str, Any], source: Source) -> list[tuple[Line, str]]:
    """Returns each series of a stat panel with the large text that is shown for it."""
    defaults = panel["fieldConfig"]["defaults"]
    words = {float(key): to["text"] for entry in defaults.get("mappings", ()) for key, to in entry["options"].items()}
    lines = [line for target in panel["targets"] for line in source.lines(target)]
    if panel["options"]["textMode"] == "name":
        return [(line, line.name) for line in lines]
    return [(line, words.get(line.values[-1]) or written(line.values[-1], defaults["unit"])) for line in lines]
