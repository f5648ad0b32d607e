"""Draws the parts as stacked bars, with the colors and axes of a run's report.

The SVG needs no style sheet, so that it can be a file, a cell of a notebook or a figure in a paper.
"""

import html
import itertools
from collections.abc import Iterator, Sequence

MOST_PARTS = 100
MOST_LABELS = 200

WIDTH = 1140
HEIGHT = 280
LEFT = 56
RIGHT = 12
TOP = 60
BOTTOM = 40
INK = "#1b1f27"
SOFT = "#5d6673"
RULE = "#dfe3e8"
CARD = "#ffffff"
COLOURS = (
    "#0b6fb8", "#d9820b", "#0b8f72", "#c2679c", "#5cb3e4", "#c4532a", "#6a4fa3", "#a3a52c", "#3c4756", "#e6c84a",
)  # fmt: skip


def draw(counts: Sequence[Sequence[int]], names: Sequence[str], parts: int) -> str:
    """Returns the picture as SVG.

    Args:
        counts: For each part that is shown, its number of rows with each label.
        names: The labels.
        parts: The number of all parts, including those that are not shown.
    """
    most = max(map(sum, counts)) or 1
    step = next(m * 10**power for power in itertools.count() for m in (1, 2, 5) if most <= 5 * m * 10**power)
    top = -(-most // step) * step
    shown = f"the first {len(counts)} of {parts:,} parts" if len(counts) < parts else f"{parts} parts"
    body = [
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="{CARD}"/>',
        f'<text x="{LEFT}" y="20" fill="{INK}" font-size="14" font-weight="600">Rows by label in {shown}</text>',
        *_legend(names),
        *_grid(range(0, top + 1, step), top),
        *_bars(counts, names, top),
    ]
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" role="img" fill="{SOFT}" '
        f'font-family="system-ui, sans-serif" font-size="11">{"".join(body)}</svg>\n'
    )


def _legend(names: Sequence[str]) -> Iterator[str]:
    if len(names) > len(COLOURS):
        yield f'<text x="{LEFT}" y="42">{len(names)} labels, in order from below; the colours repeat</text>'
        return
    room = (WIDTH - LEFT - RIGHT) // len(names)
    letters = room // 7 - 4  # a letter takes about seven pixels
    x = LEFT
    for name, colour in zip(names, COLOURS, strict=False):
        short = name if len(name) <= letters else name[: letters - 1] + "…"
        yield f'<rect x="{x}" y="33" width="10" height="10" rx="2" fill="{colour}"/>'
        yield f'<text x="{x + 15}" y="42">{html.escape(short)}</text>'
        x += 7 * len(short) + 28


def _grid(ticks: Sequence[int], top: int) -> Iterator[str]:
    for tick in ticks:
        y = _y(tick, top)
        yield f'<line x1="{LEFT}" x2="{WIDTH - RIGHT}" y1="{y:.1f}" y2="{y:.1f}" stroke="{RULE}"/>'
        yield f'<text x="{LEFT - 8}" y="{y + 3.5:.1f}" text-anchor="end">{tick:,}</text>'


def _bars(counts: Sequence[Sequence[int]], names: Sequence[str], top: int) -> Iterator[str]:
    room = (WIDTH - LEFT - RIGHT) / len(counts)
    width = min(room * 0.8, 48.0)
    every = -(-len(counts) // 20)
    for part, rows in enumerate(counts):
        middle = LEFT + room * (part + 0.5)
        held = [(label, count) for label, count in enumerate(rows) if count]
        tip = "".join(f"\n{names[label]}: {count:,}" for label, count in held)
        yield f"<g><title>{html.escape(f'part {part}: {sum(rows):,} rows{tip}')}</title>"
        base = 0
        for label, count in held:
            y = _y(base + count, top)
            height = _y(base, top) - _y(base + count, top)
            base += count
            at = f'x="{middle - width / 2:.1f}" y="{y:.2f}" width="{width:.1f}" height="{height:.2f}"'
            yield f'<rect {at} fill="{COLOURS[label % len(COLOURS)]}" stroke="{CARD}" stroke-width="0.5"/>'
        yield "</g>"
        if part % every == 0:
            yield f'<text x="{middle:.1f}" y="{HEIGHT - BOTTOM + 16}" text-anchor="middle">{part}</text>'
    yield f'<text x="{(LEFT + WIDTH - RIGHT) / 2}" y="{HEIGHT - 8}" text-anchor="middle">part</text>'


def _y(rows: int, top: int) -> float:
    return HEIGHT - BOTTOM - rows / top * (HEIGHT - TOP - BOTTOM)
