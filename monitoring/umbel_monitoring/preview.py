"""Draw a preview of the dashboards from a Prometheus's data: same queries, titles, units and thresholds, no Grafana.

python -m umbel_monitoring.preview http://127.0.0.1:9090 --start 1790000000 --end 1790000600 --out docs
"""

import argparse
import itertools
import json
import textwrap
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import matplotlib

matplotlib.use("Agg")

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, MaxNLocator

from umbel_monitoring.queries import Line, Source, curve_lines, stat_texts
from umbel_monitoring.units import size, written

CHARTS = Path(__file__).parents[2] / "helm"
COLUMNS = 24
WIDTH = 15.0  # of the dashboard, in inches
ROW = 0.42  # one unit of Grafana's height, in inches
PALETTE = ("#3f9b4f", "#e0a800", "#4a90d9", "#d9534f", "#8e6bbf", "#e67e22", "#17a2b8", "#7f8c8d")
NAMED = {
    "green": "#3f9b4f",
    "orange": "#e67e22",
    "red": "#d9534f",
    "blue": "#4a90d9",
    "text": "#222222",
    "purple": "#8e6bbf",
}
NOTE = "Preview rendered from Prometheus data. Grafana's rendering differs."
Panel = Mapping[str, Any]
Place = tuple[float, float, float, float]  # left, bottom, width, height


def draw(dashboard: Mapping[str, Any], source: Source) -> Figure:
    panels = list(_closed_up(dashboard["panels"]))
    height = max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in panels) + 2
    figure = Figure(figsize=(WIDTH, height * ROW), dpi=90, facecolor="#f4f5f5")
    figure.text(0.01, 1 - 0.9 / height, dashboard["title"], size=15, weight="bold", va="center")
    figure.text(0.99, 1 - 0.9 / height, NOTE, size=9, color="#666666", va="center", ha="right")
    for panel in panels:
        place = panel["gridPos"]
        top = 1 - (place["y"] + 2) / height
        if panel["type"] == "row":
            title = (
                f"▸ {panel['title']} ({len(panel['panels'])} panels)" if panel["collapsed"] else f"▾ {panel['title']}"
            )
            figure.text(0.01, top - 0.55 / height, title, size=11, weight="bold", va="center")
            continue
        left = place["x"] / COLUMNS
        width = place["w"] / COLUMNS
        tall = place["h"] / height
        box = figure.add_axes((left + 0.003, top - tall + 0.1 / height, width - 0.006, tall - 0.2 / height))
        box.set(xticks=[], yticks=[], facecolor="white")
        for spine in box.spines.values():
            spine.set_color("#dddddd")
        box.text(
            0.1 / place["w"],
            1 - 0.5 / place["h"],
            panel["title"],
            transform=box.transAxes,
            size=9,
            weight="bold",
            va="center",
        )
        inner = (left + 0.043, top - tall + 1.6 / height, width - 0.053, tall - 2.9 / height)
        DRAWN[panel["type"]](figure, box, inner, panel, source)
    return figure


def _closed_up(panels: list[Panel]) -> Iterator[Panel]:
    """Moves each collapsed row up to what is above it, since its own panels are hidden."""
    bottom = 0
    for panel in panels:
        place = {**panel["gridPos"], "y": bottom} if panel.get("collapsed") else panel["gridPos"]
        bottom = max(bottom, place["y"] + place["h"])
        yield {**panel, "gridPos": place}


def _lines(panel: Panel, source: Source) -> list[Line]:
    return [line for target in panel["targets"] for line in source.lines(target)]


def _unit(panel: Panel) -> str:
    return str(panel["fieldConfig"]["defaults"]["unit"])


def _steps(panel: Panel) -> list[tuple[float, str]]:
    steps = panel["fieldConfig"]["defaults"].get("thresholds", {}).get("steps", [])
    return [(float("-inf") if step["value"] is None else step["value"], step["color"]) for step in steps]


def _colors(panel: Panel, lines: list[Line]) -> list[str]:
    """Returns each line's color: the one that the dashboard sets, or else one from the palette."""
    fixed = {
        override["matcher"]["options"]: NAMED[override["properties"][0]["value"]["fixedColor"]]
        for override in panel["fieldConfig"]["overrides"]
    }
    return [fixed.get(line.name, PALETTE[index % len(PALETTE)]) for index, line in enumerate(lines)]


def _color(panel: Panel, value: float) -> str:
    reached = [color for threshold, color in _steps(panel) if value >= threshold]
    return NAMED.get(reached[-1], NAMED["text"]) if reached else NAMED["text"]


def _graph(figure: Figure, box: Axes, inner: Place, panel: Panel, source: Source) -> None:
    axes = figure.add_axes(inner)
    lines = _lines(panel, source)
    unit = _unit(panel)
    custom = panel["fieldConfig"]["defaults"].get("custom", {})
    colors = _colors(panel, lines)
    if custom.get("drawStyle") == "bars":
        _stack(axes, lines, colors, source)
    else:
        for line, color in zip(lines, colors, strict=True):
            axes.plot(line.times, line.values, color=color, linewidth=1.3, label=line.name)
    for threshold, _ in _steps(panel):
        if custom.get("thresholdsStyle") and threshold > float("-inf"):
            axes.axhline(threshold, color=NAMED["red"], linestyle="--", linewidth=0.9)
    _scale(axes, lines, panel["fieldConfig"]["defaults"].get("min"), unit)
    _clock(axes, source)
    _frame(axes)
    if any(line.name for line in lines):
        _legend(axes, lines, stacked=custom.get("drawStyle") == "bars")


def _frame(axes: Axes) -> None:
    axes.set_axisbelow(True)
    axes.tick_params(labelsize=7, length=2, color="#999999")
    axes.grid(color="#eeeeee")
    for spine in axes.spines.values():
        spine.set_visible(False)


def _scale(axes: Axes, lines: list[Line], minimum: float | None, unit: str) -> None:
    """Scales the y axis, with room at the top and ticks at round numbers of the displayed unit."""
    low, high = axes.get_ylim()
    if not any(value for line in lines for value in line.values):
        low = 0.0
        high = 1.0
    if minimum is not None:
        low = minimum
        high = minimum + (high - minimum) * 1.05
    one = size(high, unit)
    is_count = unit == "none" and all(value.is_integer() for line in lines for value in line.values)
    locator = MaxNLocator(4, integer=is_count, steps=[1, 2, 2.5, 5, 10])
    ticks = [tick * one for tick in locator.tick_values(low / one, high / one)]
    axes.set_yticks([tick for tick in ticks if low <= tick <= high])
    axes.set_ylim(low, high)
    axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: written(value, unit)))


def _clock(axes: Axes, source: Source) -> None:
    """Labels the x axis with minutes and seconds since the start."""
    axes.set_xlim(source.start, source.end)
    duration = source.end - source.start
    ticks = [round(tick) for tick in MaxNLocator(5, integer=True).tick_values(0, duration) if 0 <= tick <= duration]
    axes.set_xticks([source.start + tick for tick in ticks], [f"{tick // 60}:{tick % 60:02}" for tick in ticks])


def _legend(axes: Axes, lines: list[Line], *, stacked: bool) -> None:
    """Draws a legend of at most six lines that are not always zero. A graph of empty bars gets none."""
    handles, labels = axes.get_legend_handles_labels()
    alive = {line.name for line in lines if any(line.values)} or (set() if stacked else {lines[0].name})
    kept = [(handle, label) for handle, label in zip(handles, labels, strict=True) if label in alive][:6]
    if kept:
        axes.legend(
            [handle for handle, _ in kept],
            [label for _, label in kept],
            loc="upper left",
            bbox_to_anchor=(-0.08, -0.13),
            ncols=6,
            frameon=False,
            fontsize=6.5,
            handlelength=1.2,
            columnspacing=1,
        )


def _stack(axes: Axes, lines: list[Line], colors: list[str], source: Source) -> None:
    below: dict[float, float] = {}
    for line, color in zip(lines, colors, strict=True):
        bottoms = [below.get(at, 0.0) for at in line.times]
        axes.bar(line.times, line.values, source.step, bottom=bottoms, color=color, label=line.name, linewidth=0)
        below.update({at: bottom + value for at, bottom, value in zip(line.times, bottoms, line.values, strict=True)})


def _curve(figure: Figure, box: Axes, inner: Place, panel: Panel, source: Source) -> None:
    axes = figure.add_axes(inner)
    lines = curve_lines(panel, source)
    for color, (name, points) in zip(itertools.cycle(PALETTE), lines.items()):
        axes.plot(*zip(*points, strict=True), color=color, linewidth=1.3, marker="o", markersize=2.5, label=name)
    axes.xaxis.set_major_locator(MaxNLocator(6, integer=True))
    _frame(axes)
    if lines:
        axes.legend(loc="upper left", bbox_to_anchor=(-0.08, -0.1), ncols=4, frameon=False, fontsize=8)


def _number(figure: Figure, box: Axes, inner: Place, panel: Panel, source: Source) -> None:
    """Several values stand side by side in a wide panel, and one below the other in a tall one."""
    shown = stat_texts(panel, source)
    mode = panel["options"]["textMode"]
    tall = panel["gridPos"]["h"] > max(4, panel["gridPos"]["w"])
    centered: dict[str, Any] = {"xycoords": "axes fraction", "textcoords": "offset points", "ha": "center"}
    if not shown:
        empty = panel["fieldConfig"]["defaults"].get("noValue", "No data")
        box.annotate(empty, (0.5, 0.45), (0, 0), size=15, color="#666666", **centered)
    for index, (line, text) in enumerate(shown):
        share = (index + 0.5) / len(shown)
        place = (0.5, 0.9 - 0.85 * share) if tall else (share, 0.42)
        box.annotate(text, place, (0, 0), size=15, color=_color(panel, line.values[-1]), **centered)
        if mode == "value_and_name" or (mode == "auto" and len(shown) > 1):
            box.annotate(line.name, place, (0, -13), size=8 if len(shown) < 4 else 6.5, color="#666666", **centered)


def _states(figure: Figure, box: Axes, inner: Place, panel: Panel, source: Source) -> None:
    left, bottom, width, height = inner
    axes = figure.add_axes((left + 0.02, bottom, width - 0.02, height))
    lines = _lines(panel, source)
    (mapping,) = panel["fieldConfig"]["defaults"]["mappings"]
    for row, line in enumerate(lines):
        for at, value in zip(line.times, line.values, strict=True):
            color = mapping["options"][f"{value:g}"]["color"]
            if color != "transparent":
                axes.barh(row, source.step, left=at, color=NAMED[color], height=0.75, linewidth=0)
    axes.set_yticks(range(len(lines)), [line.name for line in lines], fontsize=7)
    axes.set_ylim(-0.7, len(lines) - 0.5)
    _clock(axes, source)
    axes.tick_params(labelsize=6.5, length=0)
    for spine in axes.spines.values():
        spine.set_visible(False)


def _table(figure: Figure, box: Axes, inner: Place, panel: Panel, source: Source) -> None:
    """Draws a table. Results with the same first two labels are merged into one row, as Grafana does it."""
    (organise,) = (t["options"] for t in panel["transformations"] if t["id"] == "organize")
    order = sorted(organise["indexByName"], key=organise["indexByName"].__getitem__)
    headings = {name: organise["renameByName"][name] for name in order if name not in organise["excludeByName"]}
    units = {o["matcher"]["options"]: o["properties"] for o in panel["fieldConfig"]["overrides"]}
    found: dict[tuple[str, ...], dict[str, str]] = {}
    for target in panel["targets"]:
        heading = headings.get(f"Value #{target['refId']}", "")
        unit = next((p["value"] for p in units.get(heading, []) if p["id"] == "unit"), "none")
        for line in source.lines(target):
            row = found.setdefault(tuple(line.labels[key] for key in order[:2]), {})
            row |= {headings[label]: value for label, value in line.labels.items() if label in headings}
            row[heading] = written(line.values[-1], unit)
    for column, heading in enumerate(headings.values()):
        x = 0.012 + column * 0.985 / len(headings)
        box.text(x, 0.76, heading, transform=box.transAxes, size=8, color="#4a7fc0", va="center")
        for number, row in enumerate(found.values()):
            text = textwrap.shorten(row.get(heading, ""), 24, placeholder="…")
            box.text(
                x,
                0.76 - (number + 1.2) / panel["gridPos"]["h"] * 0.9,
                text,
                transform=box.transAxes,
                size=8,
                va="center",
            )


DRAWN = {"timeseries": _graph, "trend": _curve, "stat": _number, "state-timeline": _states, "table": _table}


def write(source: Source, folder: Path) -> None:
    """Writes a picture of each dashboard into the folder."""
    for path in sorted(CHARTS.glob("*/dashboards/*.json")):
        dashboard = json.loads(path.read_text("utf-8"))
        to_all = {entry["name"]: entry["allValue"] for entry in dashboard["templating"]["list"] if "allValue" in entry}
        draw(dashboard, replace(source, variables={**source.variables, **to_all})).savefig(folder / f"{path.stem}.png")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("prometheus")
    parser.add_argument("--start", type=float, required=True)
    parser.add_argument("--end", type=float, required=True)
    parser.add_argument("--step", type=float, default=1.0)
    parser.add_argument("--namespace", default="default")
    parser.add_argument("--job", default="classifier")
    parser.add_argument("--agent", default="agent", help="the label `job` of a silo's agent")
    parser.add_argument("--out", type=Path, required=True)
    asked = parser.parse_args()
    interval = f"{max(4, int(4 * asked.step))}s"
    variables = {"namespace": asked.namespace, "job": asked.job, "agent": asked.agent, "__rate_interval": interval}
    source = Source(asked.prometheus, asked.start, asked.end, asked.step, variables)
    write(source, asked.out)


if __name__ == "__main__":
    main()
