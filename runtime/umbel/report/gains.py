"""The gains of ``spec.results.compareWith``, as sentences, as a table and as a figure."""

from __future__ import annotations

import html
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from umbel.aggregation.gains import Gain
from umbel.common.baselines import ALONE, INITIAL
from umbel.report.charts import WIDTH, nice_ticks
from umbel.report.parts import figure, one_line, section, table

TITLE = "What federating has gained"
FIGURE_TITLE = "Federated model minus baseline: mean over silos, with 95 % interval"
NOTE = (
    "Each silo has compared the last model with the baseline on its own held-out examples. A difference is the mean "
    "over the training silos, which all have the same weight, and its interval is a paired t interval over them. "
    "Pooled metrics weight the silos by size, so a pooled metric minus a difference is not the baseline's value. "
    "Values are clipped to the range in spec.metrics. Improvements are counted if the job says which values are better."
)
BASELINES = {ALONE: "training alone", INITIAL: "the initial model"}
ABBREVIATIONS = ("auc", "rmse")

# Sizes in the figure, in pixels.
LEFT = 150
RIGHT = 135
ROW = 22


def gains_in(record: Mapping[str, Any] | None) -> list[Gain]:
    """Returns the gains in a model's record. Only the last model of a Complete job has any."""
    return list((record or {}).get("gains", ()))


def select_compared(gains: Sequence[Gain]) -> list[Gain]:
    return [gain for gain in gains if "reason" not in gain]


def describe_gains(gains: Sequence[Gain]) -> list[str]:
    """Returns a sentence for each gain, and then one for each reason why others are missing."""
    missing: dict[tuple[str, str], list[str]] = {}
    for gain in gains:
        if "reason" in gain:
            missing.setdefault((gain["baseline"], gain["reason"]), []).append(_name_metric(gain))
    excuses = [
        f"no comparison of {', '.join(metrics)} with {BASELINES[baseline]}: {reason}"
        for (baseline, reason), metrics in missing.items()
    ]
    return [*map(_describe_gain, select_compared(gains)), *excuses]


def gain_lines(gains: Sequence[Gain]) -> list[str]:
    return [f"gain    {sentence}" for sentence in describe_gains(gains)]


def _describe_gain(gain: Gain) -> str:
    """The interval has the signs of the table and the figure. So "0.05 below" repeats its difference with the sign."""
    side = "above"
    interval = f"95 % interval {_format(gain['low'], gain)} to {_format(gain['high'], gain)}"
    if gain["difference"] < 0:
        side = "below"
        interval = f"difference {_format(gain['difference'], gain)}, {interval}"
    size = _format(abs(gain["difference"]), gain)
    return f"{_name_metric(gain)} {size} {side} {BASELINES[gain['baseline']]} ({interval}); {_count_silos(gain)} silos"


def _count_silos(gain: Gain) -> str:
    return f"better in {gain['better']} of {gain['silos']}" if "better" in gain else f"over {gain['silos']}"


def _name_metric(gain: Gain) -> str:
    name: str = gain["metric"]
    return name.upper() if name in ABBREVIATIONS else name


def _format(value: float, gain: Gain) -> str:
    """Rounds to the second digit of the interval's half width."""
    half_width = (gain["high"] - gain["low"]) / 2
    if not 1e-6 < half_width < 1e9:
        return f"{value:.3g}"
    return f"{value:.{max(0, 1 - math.floor(math.log10(half_width)))}f}"


def tabulate_gains(gains: Sequence[Gain]) -> list[list[str]]:
    """Returns the titles, and a row for each gain."""
    rows = [["metric", "baseline", "difference", "95 % from", "95 % to", "silos", "better in"]]
    for gain in select_compared(gains):
        numbers = (f"{gain[name]:.4g}" for name in ("difference", "low", "high"))
        counts = (str(gain["silos"]), str(gain.get("better", "")))
        rows.append([_name_metric(gain), BASELINES[gain["baseline"]], *numbers, *counts])
    return rows


def draw_gains(gains: Sequence[Gain]) -> tuple[int, list[str]]:
    """Returns the height and the SVG elements of a forest plot. Each metric has its own unit, and so its own axis."""
    by_metric: dict[str, list[Gain]] = {}
    for gain in select_compared(gains):
        by_metric.setdefault(gain["metric"], []).append(gain)
    height = 0
    elements: list[str] = []
    for rows in by_metric.values():
        elements += _draw_metric(rows, height)
        height += ROW * (len(rows) + 2)
    return height, elements


def _draw_metric(gains: Sequence[Gain], top: int) -> Iterator[str]:
    ends: list[float] = [0.0, *(gain[end] for gain in gains for end in ("low", "high"))]
    ticks = nice_ticks(min(ends), max(ends)) if any(ends) else [-1.0, 0.0, 1.0]
    least, most = min(*ticks, *ends), max(*ticks, *ends)
    bottom = top + ROW * (len(gains) + 1)

    def place(value: float) -> float:
        return round(LEFT + (value - least) / (most - least) * (WIDTH - LEFT - RIGHT), 1)

    direction = f" ({gains[0]['direction'].lower()} is better)" if "direction" in gains[0] else ""
    yield f'<text x="0" y="{top + 16}" font-weight="bold">{html.escape(_name_metric(gains[0]) + direction)}</text>'
    for tick in ticks:
        style = 'class="grid"' if tick else 'stroke="gray" stroke-dasharray="4 3"'
        yield f'<line {style} x1="{place(tick)}" x2="{place(tick)}" y1="{top + ROW}" y2="{bottom}"/>'
        yield f'<text x="{place(tick)}" y="{bottom + 13}" text-anchor="middle">{tick:g}</text>'
    for number, gain in enumerate(gains, 1):
        y = top + ROW * number + ROW // 2
        yield f'<text x="0" y="{y + 4}">against {BASELINES[gain["baseline"]]}</text>'
        yield f'<text x="{WIDTH}" y="{y + 4}" text-anchor="end">{_count_silos(gain)} silos</text>'
        yield f'<line class="line c-evaluate" x1="{place(gain["low"])}" x2="{place(gain["high"])}" y1="{y}" y2="{y}"/>'
        yield f'<rect class="c-evaluate" x="{place(gain["difference"]) - 4:.1f}" y="{y - 4}" width="8" height="8"/>'


def gains_section(gains: Sequence[Gain]) -> Iterator[str]:
    if not gains:
        return
    figures = [one_line(f"{sentence}.") for sentence in describe_gains(gains)]
    height, elements = draw_gains(gains)
    if elements:
        titles, *rows = tabulate_gains(gains)
        svg = f'<svg viewBox="0 0 {WIDTH} {height}" role="img">{"".join(elements)}</svg>'
        figures += [figure(FIGURE_TITLE, svg, ()), f"<figure>{table(titles, rows)}</figure>"]
    yield section(TITLE, NOTE if elements else "", figures)
