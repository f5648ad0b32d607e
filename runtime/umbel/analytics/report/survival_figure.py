"""The Kaplan-Meier figure as journals print it: curves with confidence bands, above the numbers at risk.

A step says that nobody had the event until then. Where only the ends of a stretch are published, that would be false.
So such a stretch is a straight line, and a dashed one if it is longer than the curve's interval.

Only an exact result with `minExamples: 1` publishes a whole curve. The key ``censoredAt`` marks such a curve.
"""

import math
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise

from umbel.analytics.report.drawing import ReportFigure, box, color, line, text, upright
from umbel.analytics.report.survival_tables import about_curves, at_risk, survival_at
from umbel.analytics.report.wording import FROM_ROUNDED, HIDDEN, Json, Wording, p_is
from umbel.report.charts import nice_ticks

# The figure's width, and the sides of the plot.
WIDTH = 840
LEFT = 190
RIGHT = 810
TOP = 12
BASE = 352
ROW = 20  # pixels of a line of numbers at risk
LONGEST_NAME = 20  # characters of its group's name
DIGIT = 8  # pixels
MAX_TICKS = 10
START: Json = {"time": 0, "survival": 1, "low": 1, "high": 1}
Group = tuple[str, str, Json]  # a name, a CSS class and a curve


@dataclass(frozen=True, slots=True)
class _Plot:
    """The axes, which reach from time 0 to ``end``, and from the first of ``shares`` to a survival of 1."""

    end: float
    shares: Sequence[float]

    def x(self, time: float) -> float:
        return LEFT + time / self.end * (RIGHT - LEFT - 10)

    def y(self, survival: float) -> float:
        return TOP + (1 - survival) / (1 - self.shares[0]) * (BASE - TOP)


def curves(wording: Wording, step: Json) -> Iterator[ReportFigure]:
    """Yields the figure, unless no group has a curve."""
    groups = [
        (wording.group(step["by"], curve["level"]), color(index), curve) for index, curve in enumerate(step["curves"])
    ]
    drawn = [(name, css, curve) for name, css, curve in groups if _last_known_time(curve)]
    if not drawn:
        return
    times = [entry["time"] for entry in drawn[0][2]["times"] if entry["time"]]
    end = max([*times, *(max(_last_known_time(curve), curve["median"] or 0) for _, _, curve in drawn)])
    plot = _Plot(end, _survival_ticks([curve for _, _, curve in drawn]))
    ticks = _ticks(times, end)
    body = list(_draw_axes(plot, ticks, wording.label(step["time"])))
    test = step["logRank"]
    if test:
        body.append(text(LEFT + 12, BASE - 12, f"Log-rank {p_is(wording.p(test['p']))}", "start", "ink"))
    for name, css, curve in drawn:
        body += [*_band_and_line(plot, css, curve, step), *_draw_marks(plot, name, css, curve)]
    counted = [(name, css, curve) for name, css, curve in groups if curve["rows"]]
    x_of_time = _position_numbers_at_risk(plot, times, counted)
    body += _numbers_at_risk(plot, x_of_time, ticks, counted)
    legend = [(wording.level(step["by"], curve["level"]), css) for _, css, curve in drawn if step["by"]]
    title = "Weighted survival" if step.get("weights") else "Survival"
    if _has_bands(step):
        title += " with 95% confidence bands"
    event = f"The event is {wording.label(step['event'])} = {step['eventLevel']}."
    context = [wording.basis(step), event, *about_curves(wording, step), *missing_curves(wording, step)]
    notes = [*_about_lines(wording, step, plot, drawn), *_about_numbers(wording, x_of_time, times, counted)]
    yield ReportFigure(
        title=title,
        width=WIDTH,
        height=BASE + 66 + ROW * len(counted),
        body=body,
        legend=legend,
        note=" ".join(notes),
        context=context,
    )


def _survival_ticks(drawn: Sequence[Json]) -> list[float]:
    """Returns the ticks of the vertical axis. If events are rare, it leaves out what lies far below all bands."""
    points = [point for curve in drawn for point in (*curve["points"], *_tabled_estimates(curve))]
    lowest = min([1, *(point[key] for point in points for key in ("survival", "low") if point[key] is not None)])
    floor = lowest - (1 - lowest) / 6  # with room for the test
    if not 0.5 < floor < 1 or any(curve["median"] is not None for curve in drawn):
        return [0, 0.25, 0.5, 0.75, 1]
    return nice_ticks(floor, 1)


def _ticks(times: Sequence[float], end: float) -> list[float]:
    """Returns evenly spaced ticks along the whole axis, which include the step's ``times`` if possible."""
    if times and end / times[0] <= MAX_TICKS:
        ticks = [times[0] * number for number in range(math.floor(end / times[0] + 1e-9) + 1)]
        if all(_is_among(time, ticks) for time in times):
            return ticks
    return [tick for tick in nice_ticks(0, end, wanted=8) if tick <= end * (1 + 1e-9)]


def _is_among(time: float, ticks: Sequence[float]) -> bool:
    return any(math.isclose(time, tick) for tick in ticks)


def _at_risk(curve: Json) -> dict[float, str]:
    entries = (*curve.get("times", ()), {"time": 0, "atRisk": curve["rows"]})
    return {entry["time"]: at_risk(entry) for entry in entries}


def _position_numbers_at_risk(plot: _Plot, times: Sequence[float], counted: Sequence[Group]) -> dict[float, float]:
    """Returns where each time's numbers stand. Those of time 0 can move aside. Others that would touch are left out."""
    cells = [cell for _, _, curve in counted for cell in _at_risk(curve).values()]
    width = DIGIT * (1 + max(map(len, [*cells, *(f"{time:.10g}" for time in times)]), default=0))
    x_of_time = {0.0: LEFT - width / 2}
    for time in times:
        if plot.x(time) - max(x_of_time.values()) >= width:
            x_of_time[time] = plot.x(time)
    return x_of_time | {0.0: min([LEFT, *(x - width for time, x in x_of_time.items() if time)])}


def _numbers_at_risk(
    plot: _Plot, x_of_time: dict[float, float], ticks: Sequence[float], counted: Sequence[Group]
) -> Iterator[str]:
    """Numbers that do not all stand under ticks get their times as a heading."""
    under_ticks = all(_is_among(time, ticks) and x == plot.x(time) for time, x in x_of_time.items())
    yield text(0, BASE + 58, "Number at risk" + (" at time" if not under_ticks else ""), anchor="start", css="ink")
    for time, x in () if under_ticks else x_of_time.items():
        yield text(x, BASE + 58, f"{time:.10g}")
    for index, (name, css, curve) in enumerate(counted):
        y = BASE + 78 + ROW * index
        short = name if len(name) <= LONGEST_NAME else f"{name[:9]}…{name[-10:]}"
        yield text(0, y, short, anchor="start", css=f"ink tinted {css}")
        cells = _at_risk(curve)
        yield from (text(x, y, cells[time], css="ink") for time, x in x_of_time.items() if time in cells)


def missing_curves(wording: Wording, step: Json) -> list[str]:
    """Says which groups have no curve, and whose curve ends before its median."""
    named = [(wording.group(step["by"], curve["level"]), curve) for curve in step["curves"] if curve["rows"] != 0]
    notes = []
    names = ", ".join(name for name, curve in named if not _last_known_time(curve))
    if names:
        notes.append(f"No curve for {names}: it would reveal fewer than {wording.min_count} events or rows.")
    early = (
        name for name, curve in named if 0 < _last_known_time(curve) < (curve["median"] or 0) and not wording.is_rounded
    )
    names = ", ".join(early)
    if names:
        notes.append(f"The curve of {names} ends before its median, because too few events remain for another step.")
    return notes


def _about_lines(wording: Wording, step: Json, plot: _Plot, drawn: Sequence[Group]) -> Iterator[str]:
    """Explains what is drawn, and nothing else."""
    coarse = [curve for _, _, curve in drawn if "censoredAt" not in curve]
    if plot.shares[0]:
        yield f"The vertical axis begins at {_percent(plot.shares[0])}."
    if any(curve.get("censoredAt") for _, _, curve in drawn):
        yield "Ticks mark censored rows."
    if coarse:
        basis = "come from rounded counts" if wording.is_rounded else "are exact"
        yield f"Straight lines join the published estimates, which {basis}."
    if wording.is_rounded and _has_bands(step):
        yield FROM_ROUNDED
        if any(before["high"] < after["high"] for curve in coarse for before, after in pairwise(curve["points"])):
            yield "Where few are at risk, that can make a band's upper limit rise."
    if any(_is_gap(curve, step, stretch) for curve in coarse for stretch in pairwise(corners(curve, step))):
        band = ", and the band covers every course between them" if _has_bands(step) else ""
        yield f"Along a dashed line, only the ends are published{band}."
    if coarse and wording.min_count > 1:
        yield f"A curve ends while at least {wording.min_count} {wording.unit} are still at risk."
    if any(map(_tabled_estimates, coarse)):
        yield "Squares mark the estimates at fixed times."
    if any(curve["median"] is not None for curve in coarse):
        yield "A cross on the 50% line marks a median."


def _about_numbers(
    wording: Wording, x_of_time: dict[float, float], times: Sequence[float], counted: Sequence[Group]
) -> Iterator[str]:
    yield (
        "At risk are the rows whose time is later"
        + (", rounded to a multiple of five" if wording.is_rounded else "")
        + "."
    )
    shown = "".join(cell for _, _, curve in counted for time, cell in _at_risk(curve).items() if time in x_of_time)
    signs = " or ".join(sign for sign in (HIDDEN, "≥") if sign in shown)
    if signs:
        yield f"{signs} replaces a number that would reveal fewer than {wording.min_count} {wording.unit}."
    if len(x_of_time) <= len(times):
        yield "Numbers at risk that have no room here are in the table of survival at fixed times."


def _has_bands(step: Json) -> bool:
    return not step.get("repeated")


def _tabled_estimates(curve: Json) -> list[Json]:
    return [entry for entry in curve.get("times", ()) if entry["survival"] is not None]


def _last_known_time(curve: Json) -> float:
    """Returns the last time at which the curve is known, or 0."""
    return float(
        max([0, *curve.get("censoredAt", ()), *(point["time"] for point in curve["points"] + _tabled_estimates(curve))])
    )


def _percent(share: float) -> str:
    return f"{100 * share:.6g}%"


def _draw_axes(plot: _Plot, times: Sequence[float], label: str) -> Iterator[str]:
    for index, share in enumerate(plot.shares):
        yield line(LEFT - 4, plot.y(share), RIGHT, plot.y(share), "grid" if index else "axis")
        yield text(LEFT - 9, plot.y(share) + 4, _percent(share), "end", "ink")
    for time in times:
        yield line(plot.x(time), BASE if time else TOP, plot.x(time), BASE + 4, "axis")
        yield text(plot.x(time), BASE + 19, f"{time:.10g}", css="ink")
    yield text((LEFT + RIGHT) / 2, BASE + 38, label, css="ink")
    yield upright(LEFT - 62, (TOP + BASE) / 2, "Survival", "ink")


def corners(curve: Json, step: Json) -> list[Json]:
    """Returns the points between which the curve is drawn straight."""
    known = {point["time"]: point for point in (*_tabled_estimates(curve), *curve["points"])}
    points = [START, *(known[time] for time in sorted(known))]
    if "censoredAt" not in curve:
        return points
    # Every interval with an event is published, so the curve is flat up to the start of that interval.
    width = 0 if step.get("exact") and step["interval"] == step["resolution"] else step["interval"]
    stepped = [START]
    for before, after in pairwise(points):
        stepped += [{**before, "time": max(before["time"], after["time"] - width)}, after]
    return [*stepped, {**points[-1], "time": _last_known_time(curve)}]


def _is_gap(curve: Json, step: Json, stretch: tuple[Json, Json]) -> bool:
    return "censoredAt" not in curve and stretch[1]["time"] - stretch[0]["time"] > 1.001 * step["interval"]


def _band_and_line(plot: _Plot, css: str, curve: Json, step: Json) -> Iterator[str]:
    def locate(point: Json, key: str, time_of: Json | None = None) -> str:
        return f"{plot.x((time_of or point)['time']):.1f},{plot.y(point[key]):.1f}"

    stretches = list(pairwise(corners(curve, step)))
    upper = [locate(START, "high")]
    lower = [locate(START, "low")]
    for before, after in stretches if _has_bands(step) else ():
        # In a gap, the curve may drop at once or at the very end, so the band goes around both.
        if _is_gap(curve, step, (before, after)):
            upper.append(locate(before, "high", time_of=after))
            lower.append(locate(after, "low", time_of=before))
        upper.append(locate(after, "high"))
        lower.append(locate(after, "low"))
    if len(upper) > 1:
        yield f'<polygon class="band {css}" points="{" ".join(upper + lower[::-1])}"/>'
    for gap, run in groupby(stretches, lambda stretch: _is_gap(curve, step, stretch)):
        starts, ends = zip(*run, strict=True)
        points = (locate(point, "survival") for point in (starts[0], *ends))
        dashes = ' stroke-dasharray="5 4"' if gap else ""
        yield f'<polyline class="line {css}" points="{" ".join(points)}"{dashes}/>'


def _draw_marks(plot: _Plot, name: str, css: str, curve: Json) -> Iterator[str]:
    points: list[Json] = [START, *curve["points"]]
    for time in curve.get("censoredAt", ()):
        y = plot.y(points[bisect_right(points, time, key=lambda point: point["time"]) - 1]["survival"])
        yield line(plot.x(time), y - 4, plot.x(time), y + 4, f"mark {css}")
    if curve["median"] is not None and "censoredAt" not in curve:  # coarse steps cross 50% too late, or never
        for slope in (-4, 4):
            yield line(
                plot.x(curve["median"]) - 4,
                plot.y(0.5) - slope,
                plot.x(curve["median"]) + 4,
                plot.y(0.5) + slope,
                f"mark {css}",
            )
    for entry in () if "censoredAt" in curve else _tabled_estimates(curve):
        tip = f"{name}, {entry['time']:.12g}: {survival_at(entry)}"
        yield box(x=plot.x(entry["time"]) - 2.5, y=plot.y(entry["survival"]) - 2.5, width=5, height=5, css=css, tip=tip)
