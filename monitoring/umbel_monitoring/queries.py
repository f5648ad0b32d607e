"""Sends a dashboard's queries to a Prometheus, with Grafana's variables filled in."""

from __future__ import annotations

import json
import math
import re
import urllib.parse
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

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
    """``url``: the address of Prometheus; ``start``, ``end``: Unix time; ``step``: seconds between two points."""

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
