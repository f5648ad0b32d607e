"""Aligns the columns of a table for the console."""

from collections.abc import Sequence


def format_table(
    rows: Sequence[Sequence[str]], *, right_from: int | None = None, gap: int = 2, underline_header: bool = False
) -> list[str]:
    """Returns the table's lines, without trailing spaces. All rows must have the same length.

    Args:
        right_from: Columns from this index on are right-aligned.
        gap: The number of spaces between columns.
    """
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = []
    for row in rows:
        cells = []
        for index, (cell, width) in enumerate(zip(row, widths, strict=True)):
            aligns_right = right_from is not None and index >= right_from
            cells.append(cell.rjust(width) if aligns_right else cell.ljust(width))
        lines.append((" " * gap).join(cells).rstrip())
    if underline_header and lines:
        lines.insert(1, "-" * (sum(widths) + gap * (len(widths) - 1)))
    return lines
