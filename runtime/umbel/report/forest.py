"""Draws a forest plot: one row for each estimate, with its label, its interval on an axis, and two columns of text."""

from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple

from umbel.report.svg import box, color, line, text

# Sizes in pixels.
WIDTH = 900
LINE = 22
LABELS = 290  # to the left of the axis
COLUMNS = 320  # to its right
LAST_COLUMN = 90
INDENT = 14


class Row(NamedTuple):
    """One line of the plot. Without a ``value`` it has only its texts.

    Attributes:
        cells: The estimate as text, and the last column.
        mark: A diamond is for a pooled value, and a circle for a part of the row above.
        side: That of the square.
    """

    label: str
    cells: tuple[str, str]
    value: float | None = None
    low: float | None = None
    high: float | None = None
    mark: Literal["square", "diamond", "circle"] = "square"
    side: float = 8


class Axis(NamedTuple):
    """A linear axis. For ratios, its values are their logarithms.

    Attributes:
        left: The value at its left end, which may be the larger one.
        ticks: The value and the label of each tick.
        reference: A value that gets a solid line, such as no effect.
        sides: What it means that a value lies to the left, or to the right, of the middle.
    """

    left: float
    right: float
    ticks: Sequence[tuple[float, str]]
    reference: float | None = None
    title: str = ""
    sides: tuple[str, str] | None = None

    def place(self, value: float, width: int) -> float:
        return LABELS + (value - self.left) / (self.right - self.left) * (width - COLUMNS - LABELS)


class ForestPlot(NamedTuple):
    height: int
    elements: list[str]


def draw_forest(
    rows: Sequence[Row], axis: Axis, headings: tuple[str, str, str], *, width: int = WIDTH, top: int = 0
) -> ForestPlot:
    """Returns the plot's SVG elements. ``headings`` stand above the labels and the two columns."""
    bottom = top + LINE * (len(rows) + 1)
    elements = [*_write_texts(headings, top + 14, width), *_draw_axis(axis, top + LINE, bottom, width)]
    for index, row in enumerate(rows):
        y = top + LINE * (index + 1.5)
        is_part = row.mark == "circle"
        elements += _write_texts((row.label, *row.cells), y + 4, width, "" if is_part else "ink", INDENT * is_part)
        if row.value is not None:
            low, x, high = (
                axis.place(row.value if end is None else end, width) for end in (row.low, row.value, row.high)
            )
            if row.mark == "diamond":
                elements.append(line(x, top + LINE, x, bottom, "null"))
            elements += _draw_mark(row, low, x, high, y)
    return ForestPlot(bottom - top + 24 + 20 * bool(axis.title) + 16 * bool(axis.sides), elements)


def _write_texts(texts: Sequence[str], y: float, width: int, css: str = "", indent: int = 0) -> list[str]:
    places = ((indent, "start"), (width - LAST_COLUMN, "end"), (width, "end"))
    return [text(x, y, content, anchor, css) for content, (x, anchor) in zip(texts, places, strict=True) if content]


def _draw_axis(axis: Axis, top: int, bottom: int, width: int) -> Iterator[str]:
    for value, label in axis.ticks:
        x = axis.place(value, width)
        yield from (line(x, top, x, bottom + 4), text(x, bottom + 17, label))
    yield line(LABELS, bottom, width - COLUMNS, bottom, "axis")
    if axis.reference is not None:
        x = axis.place(axis.reference, width)
        yield line(x, top, x, bottom, "axis")
    middle = (LABELS + width - COLUMNS) / 2
    if axis.title:
        yield text(middle, bottom + 36, axis.title, css="ink", max_length=100)
    if axis.sides:
        yield text(middle - 8, bottom + 52, f"← {axis.sides[0]}", "end")
        yield text(middle + 8, bottom + 52, f"{axis.sides[1]} →", "start")


def _draw_mark(row: Row, low: float, x: float, high: float, y: float) -> Iterator[str]:
    if row.mark == "diamond":  # as wide as the interval
        corners = (min(low, x - 3), y), (x, y - 7), (max(high, x + 3), y), (x, y + 7)
        points = " ".join(f"{across:.1f},{down:.1f}" for across, down in corners)
        yield f'<polygon class="{color(1)}" fill="currentColor" points="{points}"/>'
    elif row.mark == "circle":
        yield f'<circle cx="{x:.1f}" cy="{y:.1f}" r="2.5" fill="none" stroke="gray"/>'
    else:
        yield line(low, y, high, y, f"line {color(0)}")
        yield box(x - row.side / 2, y - row.side / 2, width=row.side, height=row.side, css=color(0), tip=row.label)
