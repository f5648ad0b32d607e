"""Renders the report of an analysis.

Throughout the package, ``result`` is the content of result.json. Start with `document`.
"""

from umbel.analytics.report.console import text
from umbel.analytics.report.dataframes import frames
from umbel.analytics.report.document import page

__all__ = ["frames", "page", "text"]
