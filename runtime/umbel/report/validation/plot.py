"""Draws a plot with two labeled axes and a legend, as SVG elements."""

import html
from collections.abc import Sequence
from typing import NamedTuple

from umbel.report.svg import box, color, line, text, upright

# Sizes in pixels.
WIDTH = 480
LEFT = 64
TOP = 10
SIDE = 400
LEGEND_LINE = 18
MIN_BAR_HEIGHT = 2
MAX_DOTS = 25  # on one line
DASHES = ("none", "7 3", "2 2", "9 3 2 3")  # so that the series differ in print without color

Table = Sequence[Sequence[object]]  # a header, and rows of strings and numbers


class Figure(NamedTuple):
    """A figure for the report or the export. ``name`` is that of its files, and ``points`` is what it draws."""

    name: str
    title: str
    caption: str
    width: int
    height: int
    elements: Sequence[str]
    points: Table


class Point(NamedTuple):
    """A point with the 95 % interval of its ``y``."""

    x: float
    y: float
    low: float
    high: float


class PlotAxis(NamedTuple):
    title: str
    ticks: Sequence[float]
    is_mirrored: bool = False  # ticks below zero show their magnitude

    def share(self, value: float) -> float:
        return (value - self.ticks[0]) / (self.ticks[-1] - self.ticks[0])


class Plot:
    """A square plot, which cuts off whatever lies outside its axes."""

    def __init__(self, x: PlotAxis, y: PlotAxis) -> None:
        self._x_axis = x
        self._y_axis = y
        self._content: list[str] = []
        self._legend: list[str] = []

    def _x(self, value: float) -> float:
        return LEFT + SIDE * self._x_axis.share(value)

    def _y(self, value: float) -> float:
        return TOP + SIDE * (1 - self._y_axis.share(value))

    def _format(self, points: Sequence[tuple[float, float]]) -> str:
        return " ".join(f"{self._x(x):.1f},{self._y(y):.1f}" for x, y in points)

    def _add_key(self, label: str, style: str) -> None:
        y = TOP + SIDE + 60 + LEGEND_LINE * len(self._legend)
        sample = f'<polyline {style} points="{LEFT},{y} {LEFT + 26},{y}"/>'
        self._legend.append(f'{sample}<text x="{LEFT + 34}" y="{y + 4}">{html.escape(label)}</text>')

    def add_reference(self, label: str, points: Sequence[tuple[float, float]], css: str = "null") -> None:
        style = f'class="{css}" fill="none"'
        self._content.insert(0, f'<polyline {style} points="{self._format(points)}"/>')
        self._add_key(label, style)

    def add_series(self, number: int, label: str, points: Sequence[Point]) -> None:
        """Draws a line through the points, with their intervals as a band. Too many dots would hide the line."""
        if len(points) == 1:
            self._add_error_bars(number, points)
        else:
            outline = [(point.x, point.high) for point in points] + [(point.x, point.low) for point in points[::-1]]
            self._content.append(f'<polygon class="band {color(number)}" points="{self._format(outline)}"/>')
        self._add_line(number, label, [point[:2] for point in points])
        if len(points) <= MAX_DOTS:
            self._add_dots(number, points)

    def add_fit(self, number: int, label: str, points: Sequence[Point], curve: Sequence[tuple[float, float]]) -> None:
        """Draws separate points with their intervals, and a curve that is fitted to them."""
        self._add_error_bars(number, points)
        self._add_line(number, label, curve)
        self._add_dots(number, points)

    def _add_line(self, number: int, label: str, points: Sequence[tuple[float, float]]) -> None:
        style = f'class="line {color(number)}" stroke-dasharray="{DASHES[number % len(DASHES)]}"'
        self._content.append(f'<polyline {style} points="{self._format(points)}"/>')
        self._add_key(label, style)

    def _add_error_bars(self, number: int, points: Sequence[Point]) -> None:
        for x, _, low, high in points:
            self._content.append(line(self._x(x), self._y(low), self._x(x), self._y(high), f"mark {color(number)}"))

    def _add_dots(self, number: int, points: Sequence[Point]) -> None:
        for x, y, _, _ in points:
            center = f'cx="{self._x(x):.1f}" cy="{self._y(y):.1f}"'
            self._content.append(f'<circle class="{color(number)}" fill="currentColor" {center} r="2.5"/>')

    def add_bars(self, number: int, label: str, bars: Sequence[tuple[float, float, float]]) -> None:
        """Draws bars from zero, each given by its left end, its right end and its height. None is too flat to see."""
        css = color(number)
        for start, end, height in bars:
            if height:
                left = self._x(start)
                pixels = max(MIN_BAR_HEIGHT, abs(self._y(height) - self._y(0)))
                top = self._y(0) - pixels if height > 0 else self._y(0)
                self._content.append(box(left, top, self._x(end) - left, pixels, css=f"bin {css}", tip=label))
        self._add_key(label, f'class="line {css}"')

    def finish(self, *, name: str, title: str, caption: str, points: Table) -> Figure:
        bottom, right = TOP + SIDE, LEFT + SIDE
        elements = []
        for tick in self._x_axis.ticks:
            x = self._x(tick)
            elements += [line(x, TOP, x, bottom + 4), text(x, bottom + 17, f"{tick:.4g}")]
        for tick in self._y_axis.ticks:
            y = self._y(tick)
            shown = abs(tick) if self._y_axis.is_mirrored else tick
            elements += [line(LEFT - 4, y, right, y), text(LEFT - 8, y + 4, f"{shown:.4g}", "end")]
        # All plots have the same area, so the figures of a page can share this id.
        area = f'<rect x="{LEFT - 3}" y="{TOP - 3}" width="{SIDE + 6}" height="{SIDE + 6}"/>'
        elements += [
            line(LEFT, TOP, LEFT, bottom, "axis"),
            line(LEFT, bottom, right, bottom, "axis"),
            text(LEFT + SIDE / 2, bottom + 37, self._x_axis.title, css="ink"),
            upright(12, TOP + SIDE / 2, self._y_axis.title, css="ink"),
            f'<clipPath id="plot-area">{area}</clipPath><g clip-path="url(#plot-area)">{"".join(self._content)}</g>',
            *self._legend,
        ]
        height = bottom + 56 + LEGEND_LINE * len(self._legend)
        return Figure(name, title, caption, width=WIDTH, height=height, elements=elements, points=points)
