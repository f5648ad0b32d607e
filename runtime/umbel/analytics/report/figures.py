"""The figures of an analysis as SVG: histograms, forest plots, importances and learning curves."""

import math
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise

from umbel.analytics.report.drawing import ReportFigure, box, color, line, text, upright
from umbel.analytics.report.effects import write_effect
from umbel.analytics.report.model_tables import MAX_FEATURES
from umbel.analytics.report.model_terms import ModelTerms, NamePart, label_part
from umbel.analytics.report.wording import FROM_ROUNDED, HIDDEN, Json, ReportTable, Wording, count
from umbel.report.charts import BOTTOM, HEIGHT, LEFT, RIGHT, TOP, WIDE, WIDTH, Frame, nice_ticks, thin
from umbel.report.forest import Axis, Row, draw_forest

LINE = 22  # pixels of a row in a bar chart
TAIL = 15  # pixels of the line under a histogram that has one group's open-ended bins


def _format_points(frame: Frame, points: Sequence[tuple[float, float]]) -> str:
    return " ".join(f"{frame.x(x):.1f},{frame.y(y):.1f}" for x, y in points)


def _draw_axes(frame: Frame, xs: Sequence[float], ys: Sequence[float], unit: Callable[[float], str]) -> Iterator[str]:
    for tick in ys:
        yield line(LEFT, frame.y(tick), frame.width - RIGHT, frame.y(tick))
        yield text(LEFT - 8, frame.y(tick) + 3.5, unit(tick), "end")
    for tick in xs:
        if frame.x0 <= tick <= frame.x1:
            anchor = "end" if frame.x(tick) > frame.width - 2 * RIGHT else "middle"
            yield line(frame.x(tick), HEIGHT - BOTTOM, frame.x(tick), HEIGHT - BOTTOM + 4)
            yield text(frame.x(tick), HEIGHT - 8, f"{tick:.10g}", anchor)


def histograms(wording: Wording, step: Json) -> Iterator[ReportFigure]:
    """Yields a histogram for each column. A bar's area is its share of the rows, so merged bins do not stand out."""
    names = [wording.level(step["by"], group["level"]) for group in step["groups"]] if "by" in step else ["all"]
    for column in step["columns"]:
        summaries = zip(
            names, step.get("groups") or [step], column.get("groups") or [column["all"] or {}], strict=False
        )
        series = [
            (name, color(index), _with_shares(wording, summary, group["rows"], column["all"]))
            for index, (name, group, summary) in enumerate(summaries)
            if "histogram" in summary
        ]
        bars = [sum(1 for bar in bins if _is_closed(bar) and bar["share"]) for _, _, bins in series]
        if any(_is_closed(bar) for _, _, bins in series for bar in bins):
            has_shape = max(bars) >= (3 if wording.is_rounded else 2)
            legend = [(name, css) for name, css, _ in series if "by" in step]
            body = [*_draw_bars(series), *_label_open_bins(wording, series)]
            is_hidden = any(bar["share"] is None for _, _, bins in series for bar in bins)
            note = f"{HIDDEN} marks a suppressed bin." if is_hidden else ""
            context = [wording.basis(step), about_bins(wording)]
            height = HEIGHT + TAIL * len(series)
            title = wording.label(column["name"])
            yield ReportFigure(
                title=title,
                width=WIDTH,
                height=height,
                body=body,
                legend=legend,
                note=note,
                context=context,
                is_only_exported=not has_shape,
            )


def about_bins(wording: Wording) -> str:
    open_ends = "Bins with an open end are given under the axis."
    if wording.is_rounded:
        return f"{open_ends} Small bins are merged with their neighbors, and counts are rounded to multiples of five."
    merged = (
        f" Bins with fewer than {wording.min_count} rows are merged with their neighbors. If a column has fewer than "
        f"{wording.min_count} missing values, they count in the last bin."
    )
    return open_ends + (merged if wording.min_count > 1 else "")


def _is_closed(bar: Json) -> bool:
    return bar["low"] is not None and bar["high"] is not None


def _with_shares(wording: Wording, summary: Json, rows: int, column: Json) -> list[Json]:
    """Returns a group's histogram bins, each with its share.

    An exact result that suppresses the group's number of values also suppresses the last bin, so that number is
    estimated.

    Args:
        rows: The group's size.
        column: The summary of all rows.
    """
    bins = summary["histogram"]
    if wording.is_rounded:
        return [{**bar, "share": bar["count"] and bar["count"] / summary["count"]} for bar in bins]
    total = sum(bar["count"] or 0 for bar in bins)
    if bins[-1]["count"] is not None:
        last = bins[-1]["count"] / total
    elif column["missing"] is None:
        # Only a few values are missing, so they are drawn as a part of the last bin.
        last = 1 - total / rows
        total = rows
    else:
        # The last bin gets no share, and the group is taken to miss values as often as all rows do.
        last = None
        total = max(total + 1, rows * column["count"] / (column["count"] + column["missing"]))
    return [*({**bar, "share": bar["count"] / total} for bar in bins[:-1]), {**bins[-1], "share": last}]


def _draw_bars(series: Sequence[tuple[str, str, Sequence[Json]]]) -> Iterator[str]:
    bars = [(name, css, bar) for name, css, bins in series for bar in bins if _is_closed(bar)]
    edges = sorted({bar[end] for _, _, bar in bars for end in ("low", "high")})
    # Heights are shares per narrowest bin, so that a bin twice as wide is half as high.
    unit = min(high - low for low, high in pairwise(edges))
    heights = [(bar["share"] or 0) * unit / (bar["high"] - bar["low"]) for _, _, bar in bars]
    ticks = nice_ticks(0, max(heights) or 1, wanted=4)
    frame = Frame(width=WIDTH, x0=edges[0] - unit, x1=edges[-1] + unit, y0=0, y1=ticks[-1])
    yield from _draw_axes(frame, nice_ticks(frame.x0, frame.x1, wanted=8), ticks, lambda tick: f"{100 * tick:.3g}%")
    for (name, css, bar), height in zip(bars, heights, strict=True):
        left = frame.x(bar["low"])
        right = frame.x(bar["high"])
        top = frame.y(height)
        if bar["share"] is None:
            yield text((left + right) / 2, top - 2, HIDDEN, css=f"tinted {css}")
        else:
            tip = f"{name}, from {bar['low']:.10g} and below {bar['high']:.10g}: {count(bar['count'])}"
            yield box(x=left, y=top, width=right - left, height=frame.y(0) - top, css=f"bin {css}", tip=tip)
    yield upright(x=10, y=(HEIGHT - BOTTOM + TOP) / 2, label=f"rows per {unit:.6g}")


def _label_open_bins(wording: Wording, series: Sequence[tuple[str, str, Sequence[Json]]]) -> Iterator[str]:
    """Writes the share of each open-ended bin under the axis. It has no width, so no bar could have the right area."""
    for index, (_, css, bins) in enumerate(series):
        y = HEIGHT + 10 + TAIL * index
        style = f"tinted {css}"
        for bar in bins:
            share = HIDDEN if bar["share"] is None else wording.share(bar["share"], bar["count"])
            if bar["low"] is None and bar["high"] is not None:
                yield text(LEFT, y, f"← below {bar['high']:.10g}: {share}", "start", style)
            elif bar["high"] is None and bar["low"] is not None:
                yield text(WIDTH - RIGHT, y, f"{bar['low']:.10g} or more: {share} →", "end", style)


def forest(wording: Wording, model: Json, ratio: str | None, table: ReportTable) -> Iterator[ReportFigure]:
    """Yields the forest plot of the coefficients in a model's ``table``. Ratios are drawn on a logarithmic axis."""
    rows = ModelTerms(model).effects()
    if not rows:
        return
    axis = effect_axis([row[end] for row in rows for end in ("low", "high")], ratio, has_null=True)
    headings = ("", f"{ratio or 'coefficient'} (95% CI)", "p")
    plot = draw_forest(list(_list_forest_rows(wording, model, ratio)), axis, headings, width=WIDE)
    caption = f"{(ratio or 'coefficient').capitalize()}s"
    basis = [wording.basis(model)] if "family" in model else []  # a Cox model has its basis among the notes
    context = [
        f"{table.title}.",
        *basis,
        *table.notes,
        f"The estimates are rounded. {FROM_ROUNDED}" if wording.is_rounded else "",
    ]
    yield ReportFigure(caption, WIDE, plot.height, plot.elements, context=context)


def _list_forest_rows(wording: Wording, model: Json, ratio: str | None) -> Iterator[Row]:
    """Yields the effects, also the hidden ones. A column's reference level comes first."""
    terms = ModelTerms(model)
    references = dict(model["references"])
    for row in terms.effects(with_hidden=True):
        first, *others = terms.match(row["term"])
        if first.is_contrast and not others and first.factor.column in references:
            reference = NamePart(first.factor, str(references.pop(first.factor.column)))
            yield Row(label_part(wording, reference), ("reference", ""))
        label = terms.label(wording, row["term"])
        if row["estimate"] is None:
            yield Row(label, (HIDDEN, ""))
        else:
            cells = str(write_effect(row, ratio)), wording.p(row["p"])
            yield Row(label, cells, row["estimate"], row["low"], row["high"])


def effect_axis(values: Sequence[float], ratio: str | None, *, has_null: bool) -> Axis:
    """Returns a forest plot's axis around the values. With ``has_null``, a line marks no effect."""
    values = [*values, *([0] if has_null else [])]
    low = min(values)
    high = max(values)
    margin = (high - low or 1) / 20
    ticks = _ratio_ticks(low, high) if ratio else [(tick, tick) for tick in nice_ticks(low, high, wanted=7)]
    labeled = [(position, f"{tick:.6g}") for position, tick in ticks if low - margin <= position <= high + margin]
    return Axis(low - margin, high + margin, labeled, reference=0 if has_null else None)


def _ratio_ticks(low: float, high: float) -> list[tuple[float, float]]:
    """Returns round ratios, each after its logarithm. The wider the range, the sparser they are."""
    low = max(low, -600)
    high = min(high, 600)
    if high - low < 1.5:
        ticks = nice_ticks(math.exp(low), math.exp(high), wanted=6)
    elif high - low < 8:
        ticks = [factor * 10.0**power for power in range(-4, 5) for factor in (1, 2, 5)]
    else:
        ticks = [
            10.0**power
            for power in nice_ticks(low / math.log(10), high / math.log(10), wanted=6)
            if power == round(power)
        ]
    return [(math.log(tick), tick) for tick in ticks if tick > 0]


def importances(wording: Wording, step: Json) -> ReportFigure:
    rows = step["importances"][:MAX_FEATURES]
    left = 200
    scale = (WIDTH - left - 50) / (rows[0]["gain"] or 1)
    body = []
    for index, row in enumerate(rows):
        name = wording.label(row["feature"])
        y = LINE * index
        length = row["gain"] * scale
        body += [
            text(0, y + 15, name, anchor="start", css="ink"),
            box(x=left, y=y + 4, width=length, height=LINE - 8, css=color(0), tip=name),
            text(left + length + 6, y + 15, f"{row['gain']:.1%}", "start"),
        ]
    return ReportFigure("Share of the gain", WIDTH, LINE * len(rows), body)


def learning_curve(step: Json) -> ReportFigure:
    curves = (
        ("training rows", "c-train", step["curve"]["train"]),
        ("held-out rows", "c-evaluate", step["curve"]["heldOut"]),
    )
    series = [entry for entry in curves if entry[2]]
    losses = [loss for _, _, curve in series for loss in curve]
    ticks = nice_ticks(min(losses), max(losses))
    frame = Frame(WIDTH, x0=0, x1=step["grownTrees"], y0=ticks[0], y1=ticks[-1])
    body = list(
        _draw_axes(
            frame, [tick for tick in nice_ticks(0, frame.x1, wanted=7) if tick == round(tick)], ticks, "{:.4g}".format
        )
    )
    body.append(line(frame.x(step["trees"]), TOP, frame.x(step["trees"]), HEIGHT - BOTTOM, "null"))
    body += [
        f'<polyline class="line {css}" points="{_format_points(frame, thin(list(enumerate(curve, 1))))}"/>'
        for _, css, curve in series
    ]
    title = f"{step['curve']['metric']} by boosting round"
    return ReportFigure(title, WIDTH, HEIGHT, body, [(name, css) for name, css, _ in series])
