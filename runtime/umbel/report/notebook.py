"""Turns a report into a fragment of HTML for a notebook's cell."""

import re
import zlib

# Jupyter stripes and colors the tables in a cell's output.
IN_A_CELL = """
& { width: 100%; border-radius: 10px; }
main { padding: 16px; }
header h1 { margin: 0 !important; }
section h2 { margin: 20px 0 8px !important; }
.tiles { grid-template-columns: repeat(auto-fit, minmax(120px, 1fr)); }
.figures { grid-template-columns: repeat(auto-fit, minmax(min(100%, 340px), 1fr)); }
table { color: inherit; table-layout: auto; }
tr { background: none !important; }
dt, dd { float: none; width: auto; padding: 0; }
"""


def embedded(page: str) -> str:
    """Converts one of Umbel's own HTML pages into a fragment for a notebook.

    The page's style is nested in one rule, so that it does not affect the notebook. The page's links become plain text,
    because they are relative to its file.
    """
    style = page.partition("<style>")[2].partition("</style>")[0]
    style = re.sub(r"(:root|\bbody)(?=\s*\{)", "&", style)
    body = page.partition("<body>")[2].rpartition("</body>")[0]
    body = re.sub(r"</?a\b[^>]*>", "", body)
    name = f"umbel-{zlib.crc32(style.encode()):x}"  # an analysis in another cell has another style
    return f'<style>div.{name} {{{style}{IN_A_CELL}}}</style><div class="{name}">{body}</div>'
