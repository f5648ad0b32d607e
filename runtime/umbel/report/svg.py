"""The SVG elements that figures share. Colors are CSS classes, so that a page can be light or dark."""

import html

COLORS = 7
MAX_LABEL = 44  # characters of a label


def color(number: int) -> str:
    return f"c-variant-{number % COLORS + 1}"


def text(x: float, y: float, text: str, anchor: str = "middle", css: str = "", max_length: int = MAX_LABEL) -> str:
    text = text if len(text) <= max_length else text[: max_length - 1] + "…"
    return f'<text class="{css}" x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}">{html.escape(text)}</text>'


def line(x1: float, y1: float, x2: float, y2: float, css: str = "grid") -> str:
    return f'<line class="{css}" x1="{x1:.1f}" y1="{y1:.1f}" x2="{x2:.1f}" y2="{y2:.1f}"/>'


def box(x: float, y: float, width: float, height: float, css: str, tip: str) -> str:
    geometry = f'x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height:.1f}"'
    return f'<rect class="{css}" {geometry}><title>{html.escape(tip)}</title></rect>'


def upright(x: float, y: float, label: str, css: str = "") -> str:
    """Returns the title of a vertical axis."""
    return f'<g transform="rotate(-90 {x} {y})">{text(x, y + 3, label, css=css)}</g>'
