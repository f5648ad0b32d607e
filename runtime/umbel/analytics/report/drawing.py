"""What the figures of an analysis are made of. Colors are CSS classes, so that a page can be light or dark."""

from collections.abc import Sequence
from dataclasses import dataclass

from umbel.report.svg import COLORS, MAX_LABEL, box, color, line, text, upright

__all__ = ["COLORS", "MAX_LABEL", "ReportFigure", "box", "color", "line", "text", "upright"]


@dataclass(frozen=True, slots=True)
class ReportFigure:
    """A figure, for the report or for a standalone file.

    Attributes:
        body: The SVG elements.
        legend: The name and CSS class of each series.
        context: What the report says elsewhere, and a standalone file has to add to ``note``.
        is_only_exported: Whether the figure shows too little to appear in the report.
    """

    title: str
    width: int
    height: int
    body: Sequence[str]
    legend: Sequence[tuple[str, str]] = ()
    note: str = ""
    context: Sequence[str] = ()
    is_only_exported: bool = False
