"""The figures of an analysis as SVG: histograms, forest plots, survival curves, importances and learning curves."""

from __future__ import annotations

import html
import math
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise

from umbel.report.analysis.modelled import MOST_FEATURES, effect, term
from umbel.report.analysis.wording import HIDDEN, Json, Wording, count, p_value
from umbel.report.charts import BOTTOM, HEIGHT, LEFT, RIGHT, TOP, WIDE, WIDTH, Frame, nice_ticks, thin
from umbel.report.parts import figure

COLOURS = 7
LINE = 22  # pixels of a row in a forest plot or a bar chart
LONGEST = 44  # characters of such a row's label


def _colour(number: int) -> str:
    return f"c-variant-{number % COLOURS + 1}"


def _svg(width: int, height: int, title: str, body: Sequence[str]) -> str:
    return f'<svg viewBox="0 0 {width} {height}" role="img" aria-label="{html.escape(title)}">{"".join(body)}</svg>'


def _text(x: float, y: float, text: str, anchor: str = "middle", css: str = "") -> str:
    text = text if len(text) <= LONGEST else text[: LONGEST - 1] + "…"
    return f'<text class="{css}" x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}">{html.escape(text)}</text>'


def _line(x1: float, y1: float, x2: float, y2: float, css: str = "grid") -> str:
    return f'<line class="{css}" x1="{x1:.1f}" y1="{y1:.1f}" x2="{x2:.1f}" y2="{y2:.1f}"/>'


def _box(x: float, y: float, width: float, height: float, css: str, tip: str) -> str:
    place = f'x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height:.1f}"'
    return f'<rect class="{css}" {place}><title>{html.escape(tip)}</title></rect>'


def _path(frame: Frame, points: Sequence[tuple[float, float]]) -> str:
    return " ".join(f"{frame.x(x):.1f},{frame.y(y):.1f}" for x, y in points)


def _axes(frame: Frame, xs: Sequence[float], ys: Sequence[float], unit: Callable[[float], str]) -> Iterator[str]:
    for tick in ys:
        yield _line(LEFT, frame.y(tick), frame.width - RIGHT, frame.y(tick))
        yield _text(LEFT - 8, frame.y(tick) + 3.5, unit(tick), "end")
    for tick in xs:
        if frame.x0 <= tick <= frame.x1:
            anchor = "end" if frame.x(tick) > frame.width - 2 * RIGHT else "middle"
            yield _line(frame.x(tick), HEIGHT - BOTTOM, frame.x(tick), HEIGHT - BOTTOM + 4)
            yield _text(frame.x(tick), HEIGHT - 8, f"{tick:.10g}", anchor)


def histograms(words: Wording, step: Json) -> Iterator[str]:
    """Yields a histogram for each column. A bar's area is its share of the rows, so merged bins do not stand out."""
    names = [words.group(step["by"], group["level"]) for group in step["groups"]] if "by" in step else ["all"]
    for column in step["columns"]:
        summaries = zip(
            names, step.get("groups") or [step], column.get("groups") or [column["all"] or {}], strict=False
        )
        series = [
            (name, _colour(at), _with_shares(summary["histogram"], group["rows"], column["all"]))
            for at, (name, group, summary) in enumerate(summaries)
            if "histogram" in summary
        ]
        every = [bar for _, _, bins in series for bar in bins]
        edges = sorted({bar[end] for bar in every for end in ("low", "high") if bar[end] is not None})
        if len(edges) > 1 and any(len(bins) > 1 for _, _, bins in series):
            label, legend = words.label(column["name"]), [(name, css) for name, css, _ in series]
            yield figure(label, _svg(WIDTH, HEIGHT, label, _bars(series, edges)), legend * ("by" in step))


def _with_shares(bins: Sequence[Json], rows: int, column: Json) -> list[Json]:
    """A suppressed bin is drawn together with the missing values if they are few. Otherwise it has no share, and the
    group is taken to miss values as often as all rows do."""
    total = sum(bar["count"] or 0 for bar in bins)
    if bins[-1]["count"] is not None:
        last = bins[-1]["count"] / total
    elif column["missing"] is None:
        last, total = 1 - total / rows, rows
    else:
        last, total = None, max(total + 1, rows * column["count"] / (column["count"] + column["missing"]))
    return [*({**bar, "share": bar["count"] / total} for bar in bins[:-1]), {**bins[-1], "share": last}]


def _bars(series: Sequence[tuple[str, str, Sequence[Json]]], edges: Sequence[float]) -> list[str]:
    unit = min(high - low for low, high in pairwise(edges))
    reach, bars = max(2 * unit, (edges[-1] - edges[0]) / 6), []
    for name, css, bins in series:
        for bar in (bar for bar in bins if (bar["low"], bar["high"]) != (None, None)):
            low = bar["high"] - reach if bar["low"] is None else bar["low"]
            high = bar["low"] + reach if bar["high"] is None else bar["high"]
            ends = [
                f"{word} {bar[end]:.10g}" for word, end in (("from", "low"), ("below", "high")) if bar[end] is not None
            ]
            share = None if bar["share"] is None else bar["share"] * unit / (high - low)
            style = f"bin {css}" + " open-ended" * (len(ends) < 2)
            bars.append((low, high, share, style, css, f"{name}, {' and '.join(ends)}: {count(bar['count'])}"))
    ticks = nice_ticks(0, max(bar[2] or 0 for bar in bars) or 1, 4)
    frame = Frame(WIDTH, min(bar[0] for bar in bars), max(bar[1] for bar in bars), 0, ticks[-1])
    body = list(_axes(frame, nice_ticks(frame.x0, frame.x1, 8), ticks, lambda tick: f"{100 * tick:.3g}%"))
    for low, high, share, style, css, tip in bars:
        if share is None:
            body.append(_text(frame.x((low + high) / 2), frame.y(0) - 2, HIDDEN, css=f"tinted {css}"))
        else:
            body.append(
                _box(
                    frame.x(low), frame.y(share), frame.x(high) - frame.x(low), frame.y(0) - frame.y(share), style, tip
                )
            )
    middle = (HEIGHT - BOTTOM + TOP) / 2
    return [*body, f'<g transform="rotate(-90 10 {middle})">{_text(10, middle + 3, f"rows per {unit:.6g}")}</g>']


def forest(words: Wording, model: Json, ratio: str | None) -> Iterator[str]:
    """Yields the forest plot of a model's coefficients. Ratios are drawn on a logarithmic axis."""
    rows = [row for row in model["coefficients"] if row["term"] != "Intercept"]
    if not rows:
        return
    low, high = min(0, *(row["low"] for row in rows)), max(0, *(row["high"] for row in rows))
    margin, left, right, bottom = (high - low or 1) / 20, 290, WIDE - 330, LINE * (len(rows) + 1)

    def x(value: float) -> float:
        return float(left + (value - low + margin) / (high - low + 2 * margin) * (right - left))

    title = f"{ratio or 'coefficient'} (95% CI)"
    body = [_text(WIDE - 90, 14, title, "end"), _text(WIDE - RIGHT, 14, "p", "end"), _line(left, bottom, right, bottom)]
    for place, tick in _ratio_ticks(low, high) if ratio else ((tick, tick) for tick in nice_ticks(low, high, 7)):
        if low - margin <= place <= high + margin:
            body += [_line(x(place), LINE, x(place), bottom + 4), _text(x(place), bottom + 17, f"{tick:.6g}")]
    body.append(_line(x(0), LINE, x(0), bottom, "null"))
    for at, row in enumerate(rows):
        y, name = LINE * (at + 1.5), term(words, row["term"])
        body += [
            _text(0, y + 4, name, "start", "ink"),
            _line(x(row["low"]), y, x(row["high"]), y, f"line {_colour(0)}"),
            _box(x(row["estimate"]) - 4, y - 4, 8, 8, _colour(0), name),
            _text(WIDE - 90, y + 4, effect(row, ratio), "end", "ink"),
            _text(WIDE - RIGHT, y + 4, p_value(row["p"]), "end", "ink"),
        ]
    caption = f"{(ratio or 'coefficient').capitalize()}s"
    yield figure(caption, _svg(WIDE, bottom + 24, caption, body), [], wide=True)


def _ratio_ticks(low: float, high: float) -> list[tuple[float, float]]:
    low, high = max(low, -600), min(high, 600)
    if high - low < 1.5:
        ticks = nice_ticks(math.exp(low), math.exp(high), 6)
    elif high - low < 8:
        ticks = [factor * 10.0**power for power in range(-4, 5) for factor in (1, 2, 5)]
    else:
        ticks = [
            10.0**power for power in nice_ticks(low / math.log(10), high / math.log(10), 6) if power == round(power)
        ]
    return [(math.log(tick), tick) for tick in ticks if tick > 0]


def curves(words: Wording, step: Json) -> Iterator[str]:
    """Yields the Kaplan-Meier curves as steps, above a table of the numbers at risk."""
    shown = [
        (words.group(step["by"], curve["level"]), _colour(at), curve)
        for at, curve in enumerate(step["curves"])
        if curve["rows"]
    ]
    if not any(curve["points"] for _, _, curve in shown):
        return
    times = [entry["time"] for entry in shown[0][2].get("times", ())]  # the results of Umbel 0.2 have none
    end = max([*times, *(point["time"] for _, _, curve in shown for point in curve["points"])]) or 1
    frame = Frame(WIDE, 0, 1.04 * end, 0, 1)
    body = list(_axes(frame, [0, *times] if times else nice_ticks(0, end, 12), nice_ticks(0, 1), "{:.0%}".format))
    body += [
        _text(frame.x(end / 2), HEIGHT + 8, words.label(step["time"])),
        _text(0, HEIGHT + 22, "Number at risk", "start", "ink"),
    ]
    for at, (name, css, curve) in enumerate(shown):
        body += _stepped_curve(frame, name, css, curve)
        y = HEIGHT + 40 + 32 * at
        body.append(_text(0, y, name, "start", f"tinted {css}"))
        for entry in ({"time": 0, "atRisk": curve["rows"]}, *curve.get("times", ())):
            body.append(_text(frame.x(entry["time"]), y + 14, count(entry["atRisk"]), css="ink"))
    title = "Survival with 95% confidence bands"
    note = (
        f"Each step combines at least {words.least} events and is drawn at the last of them, so between two steps the "
        f"exact curve is lower: compare the groups at the marked times. A curve ends while at least {words.least} rows "
        f"are still at risk. {HIDDEN} marks a number that would reveal fewer than {words.least} events, censored rows "
        "or rows at risk."
    ) * (words.least > 1)
    if undrawn := ", ".join(name for name, _, curve in shown if not curve["points"]):
        note += f" Too few events or rows for a curve: {undrawn}."
    drawing = _svg(WIDE, HEIGHT + 30 + 32 * len(shown), title, body) + f'<p class="note">{html.escape(note)}</p>'
    yield figure(title, drawing, [(name, css) for name, css, curve in shown if curve["points"]], wide=True)


def _stepped_curve(frame: Frame, name: str, css: str, curve: Json) -> Iterator[str]:
    if not curve["points"]:
        return
    known = [entry for entry in curve.get("times", ()) if entry["survival"] is not None]
    start = {"time": 0, "survival": 1, "low": 1, "high": 1}
    points = sorted([start, *thin(curve["points"]), *known], key=lambda point: point["time"])

    def steps(key: str) -> list[tuple[float, float]]:
        return [
            (after["time"], level[key]) for before, after in pairwise([start, *points]) for level in (before, after)
        ]

    yield f'<polygon class="band {css}" points="{_path(frame, steps("high") + steps("low")[::-1])}"/>'
    yield f'<polyline class="line {css}" points="{_path(frame, steps("survival"))}"/>'
    for entry in known:
        tip = "{0}, {time:.12g}: {survival:.1%} ({low:.1%} to {high:.1%})".format(name, **entry)
        yield _box(frame.x(entry["time"]) - 2.5, frame.y(entry["survival"]) - 2.5, 5, 5, css, tip)


def importances(words: Wording, step: Json) -> str:
    rows, left = step["importances"][:MOST_FEATURES], 200
    scale, body = (WIDTH - left - 50) / (rows[0]["gain"] or 1), []
    for at, row in enumerate(rows):
        name, y, length = words.label(row["feature"]), LINE * at, row["gain"] * scale
        body += [
            _text(0, y + 15, name, "start", "ink"),
            _box(left, y + 4, length, LINE - 8, _colour(0), name),
            _text(left + length + 6, y + 15, f"{row['gain']:.1%}", "start"),
        ]
    return figure("Share of the gain", _svg(WIDTH, LINE * len(rows), "Share of the gain", body), [])


def learning_curve(step: Json) -> str:
    found = (
        ("training rows", "c-train", step["curve"]["train"]),
        ("held-out rows", "c-evaluate", step["curve"]["heldOut"]),
    )
    series = [line for line in found if line[2]]
    losses = [loss for _, _, own in series for loss in own]
    ticks = nice_ticks(min(losses), max(losses))
    frame = Frame(WIDTH, 0, step["grownTrees"], ticks[0], ticks[-1])
    body = list(
        _axes(frame, [tick for tick in nice_ticks(0, frame.x1, 7) if tick == round(tick)], ticks, "{:.4g}".format)
    )
    body.append(_line(frame.x(step["trees"]), TOP, frame.x(step["trees"]), HEIGHT - BOTTOM, "null"))
    body += [
        f'<polyline class="line {css}" points="{_path(frame, thin(list(enumerate(own, 1))))}"/>'
        for _, css, own in series
    ]
    title = f"{step['curve']['metric']} by boosting round"
    return figure(title, _svg(WIDTH, HEIGHT, title, body), [(name, css) for name, css, _ in series])
