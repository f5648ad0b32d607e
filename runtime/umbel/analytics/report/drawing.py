"""What the figures of an analysis are made of. Colors are CSS classes, so that a page can be light or dark."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from umbel.report.svg import COLORS, MAX_LABEL, box, color, line, text, upright

__all__ = ["COLORS", "MAX_LABEL", "ReportFigure", "box", "color", "line", "text", "upright"]


@dataclass(frozen=True, slots=True)
class ReportFigure:
    """A figure, for the report or for a file of its own.

    ``body`` has its SVG elements, and ``legend`` the name and the CSS class of each series. ``context`` is what the
    report says elsewhere, and what a file of its own has to add to ``note``. A figure that ``is_only_exported``
    shows too little for the report.
    """

    title: str
    width: int
    height: int
    body: Sequence[str]
    legend: Sequence[tuple[str, str]] = ()
    note: str = ""
    context: Sequence[str] = ()
    is_only_exported: bool = False
