"""Presents the result of an analysis. ``result`` is the content of result.json. Begin at `document`."""

from __future__ import annotations

from umbel.analytics.report.console import text
from umbel.analytics.report.dataframes import frames
from umbel.analytics.report.document import page

__all__ = ["frames", "page", "text"]
