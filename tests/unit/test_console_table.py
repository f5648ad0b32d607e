"""The one function that aligns the tables of all commands."""

from umbel.common.console_table import format_table

ROWS = [("silo", "rows", ""), ("a", "12000", "*"), ("clinic", "7", "")]


def test_columns_are_as_wide_as_their_widest_cell_and_no_line_ends_in_spaces() -> None:
    assert format_table(ROWS) == [
        "silo    rows",
        "a       12000  *",
        "clinic  7",
    ]


def test_numbers_align_right_under_a_line_as_wide_as_the_table() -> None:
    assert format_table(ROWS, right_from=1, gap=3, underline_header=True) == [
        "silo      rows",
        "------------------",
        "a        12000   *",
        "clinic       7",
    ]


def test_the_first_column_can_align_right_too() -> None:
    assert format_table([("round", "loss"), ("1", "0.5")], right_from=0) == ["round  loss", "    1   0.5"]


def test_a_table_without_rows_has_no_lines() -> None:
    assert format_table([], underline_header=True) == []
