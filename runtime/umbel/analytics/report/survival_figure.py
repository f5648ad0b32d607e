"""The Kaplan-Meier figure as journals print it: curves with confidence bands, above the numbers at risk.

A step says that nobody had the event until then. Where only the ends of a stretch are published, that would be false.
So such a stretch is a straight line, and a dashed one if it is longer than the curve's interval.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import groupby, pairwise

from umbel.analytics.report.drawing import ReportFigure, box, color, line, text, upright
from umbel.analytics.report.model_tables import about_curves, at_risk, survival_at
from umbel.analytics.report.wording import HIDDEN, Json, Wording, p_value
from umbel.report.charts import nice_ticks

WIDTH, LEFT, RIGHT, TOP, BASE = 820, 170, 790, 12, 352  # the figure's width, and the sides of the plot
ROW, LONGEST_NAME = 20, 20  # pixels of a line of numbers at risk, and characters of its group's name
START: Json = {"time": 0, "survival": 1, "low": 1, "high": 1}


def curves(words: Wording, step: Json) -> Iterator[ReportFigure]:
    """Yields the figure, unless no group has a curve."""
    groups = [(words.group(step["by"], curve["level"]), color(at), curve) for at, curve in enumerate(step["curves"])]
    drawn = [(name, css, curve) for name, css, curve in groups if _end(curve)]
    if not drawn:
        return
    times = [entry["time"] for entry in drawn[0][2].get("times", ()) if entry["time"]]  # Umbel 0.2 had none
    end = max([*times, *(max(_end(curve), curve["median"] or 0) for _, _, curve in drawn)])

    def x(time: float) -> float:
        return float(LEFT + time / end * (RIGHT - LEFT - 10))

    ticks = [0, *times] if times else [tick for tick in nice_ticks(0, end, 8) if tick <= end]
    body = [*_axes(x, ticks, words.label(step["time"])), text(0, BASE + 58, "Number at risk", "start", "ink")]
    if test := step["logRank"]:
        body.append(
            text(LEFT + 12, BASE - 12, f"Log-rank p = {p_value(test['p'])}".replace("= <", "< "), "start", "ink")
        )
    for name, css, curve in drawn:
        body += [*_band_and_line(x, css, curve, step), *_marks(x, name, css, curve)]
    counted = [(name, css, curve) for name, css, curve in groups if curve["rows"]]
    for at, (name, css, curve) in enumerate(counted):
        y, short = BASE + 78 + ROW * at, name if len(name) <= LONGEST_NAME else f"{name[:9]}…{name[-10:]}"
        body.append(text(0, y, short, "start", f"ink tinted {css}"))
        for entry in ({"time": 0, "atRisk": curve["rows"]}, *(it for it in curve.get("times", ()) if it["time"])):
            body.append(text(x(entry["time"]), y, at_risk(entry), css="ink"))
    legend, height = [(name, css) for name, css, _ in drawn], BASE + 66 + ROW * len(counted)
    title = "Weighted survival" if step.get("weights") else "Survival"
    title += " with 95% confidence bands" * _has_bands(step)
    event = f"The event is {words.label(step['event'])} = {step['eventLevel']}."
    context = [words.basis(step), event, *about_curves(words, step), *missing_curves(words, step)]
    yield ReportFigure(title, WIDTH, height, body, legend, _explanation(words), context)


def missing_curves(words: Wording, step: Json) -> list[str]:
    """Says which groups have no curve, and whose curve ends before its median."""
    named = [(words.group(step["by"], curve["level"]), curve) for curve in step["curves"] if curve["rows"] != 0]
    said = []
    if names := ", ".join(name for name, curve in named if not _end(curve)):
        said.append(f"No curve for {names}: it would reveal fewer than {words.least} events or rows.")
    early = (name for name, curve in named if 0 < _end(curve) < (curve["median"] or 0) and not words.is_rounded)
    if names := ", ".join(early):
        said.append(f"The curve of {names} ends before its median, because too few events remain for another step.")
    return said


def _explanation(words: Wording) -> str:
    if words.least == 1 and not words.is_rounded:
        return "Ticks mark censored rows. At risk are the rows whose time is later."
    basis = "The curves are drawn from rounded counts." if words.is_rounded else "The corners of the curves are exact."
    return (
        f"{basis} Along a dashed line, only the ends are published, and the band covers every course between them. "
        f"A curve ends while at least {words.least} {words.unit} are still at risk. {HIDDEN} or ≥ replaces a number "
        "that would reveal a smaller count. A cross on the 50% line marks a median."
    )


def _has_bands(step: Json) -> bool:
    return not step.get("repeated")


def _known(curve: Json) -> list[Json]:
    return [entry for entry in curve.get("times", ()) if entry["survival"] is not None]


def _end(curve: Json) -> float:
    """Returns the last time at which the curve is known, or 0."""
    return float(max([0, *curve.get("censoredAt", ()), *(point["time"] for point in curve["points"] + _known(curve))]))


def _y(survival: float) -> float:
    return BASE - survival * (BASE - TOP)


def _axes(x: Callable[[float], float], times: Sequence[float], label: str) -> Iterator[str]:
    for share in (0, 0.25, 0.5, 0.75, 1):
        yield line(LEFT - 4, _y(share), RIGHT, _y(share), "grid" if share else "axis")
        yield text(LEFT - 9, _y(share) + 4, f"{share:.0%}", "end", "ink")
    for time in times:
        yield line(x(time), BASE if time else TOP, x(time), BASE + 4, "axis")
        yield text(x(time), BASE + 19, f"{time:.10g}", css="ink")
    yield text((LEFT + RIGHT) / 2, BASE + 40, label, css="ink")
    yield upright(LEFT - 62, _y(0.5), "Survival", "ink")


def corners(curve: Json, step: Json) -> list[Json]:
    """Returns the points between which the curve is drawn straight."""
    known = {point["time"]: point for point in (*_known(curve), *curve["points"])}
    points = [START, *(known[time] for time in sorted(known))]
    if "censoredAt" not in curve:
        return points
    # Every interval with an event is published, so the curve is flat up to the start of that interval.
    width = 0 if step.get("exact") and step["interval"] == step["resolution"] else step["interval"]
    found = [START]
    for before, after in pairwise(points):
        found += [{**before, "time": max(before["time"], after["time"] - width)}, after]
    return [*found, {**points[-1], "time": _end(curve)}]


def _band_and_line(x: Callable[[float], float], css: str, curve: Json, step: Json) -> Iterator[str]:
    def place(point: Json, key: str, at: Json | None = None) -> str:
        return f"{x((at or point)['time']):.1f},{_y(point[key]):.1f}"

    def is_gap(stretch: tuple[Json, Json]) -> bool:
        return "censoredAt" not in curve and stretch[1]["time"] - stretch[0]["time"] > 1.001 * step["interval"]

    stretches, upper, lower = list(pairwise(corners(curve, step))), [place(START, "high")], [place(START, "low")]
    for before, after in stretches if _has_bands(step) else ():
        gap = is_gap((before, after))
        upper += [*[place(before, "high", after)] * gap, place(after, "high")]
        lower += [*[place(after, "low", before)] * gap, place(after, "low")]
    if len(upper) > 1:
        yield f'<polygon class="band {css}" points="{" ".join(upper + lower[::-1])}"/>'
    for gap, run in groupby(stretches, is_gap):
        starts, ends = zip(*run, strict=True)
        points, dashes = (place(point, "survival") for point in (starts[0], *ends)), ' stroke-dasharray="5 4"' * gap
        yield f'<polyline class="line {css}" points="{" ".join(points)}"{dashes}/>'


def _marks(x: Callable[[float], float], name: str, css: str, curve: Json) -> Iterator[str]:
    points: list[Json] = [START, *curve["points"]]
    for time in curve.get("censoredAt", ()):
        y = _y(points[bisect_right(points, time, key=lambda point: point["time"]) - 1]["survival"])
        yield line(x(time), y - 4, x(time), y + 4, f"mark {css}")
    if curve["median"] is not None and "censoredAt" not in curve:  # coarse steps cross 50% too late, or never
        for slope in (-4, 4):
            yield line(x(curve["median"]) - 4, _y(0.5) - slope, x(curve["median"]) + 4, _y(0.5) + slope, f"mark {css}")
    for entry in () if "censoredAt" in curve else _known(curve):
        tip = f"{name}, {entry['time']:.12g}: {survival_at(entry)}"
        yield box(x(entry["time"]) - 2.5, _y(entry["survival"]) - 2.5, 5, 5, css, tip)
