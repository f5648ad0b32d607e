"""Keeps the raised digits of formatted text apart, so that 12 with the footnote mark 1 is not read as 121."""

from collections.abc import Sequence

from umbel.tables.columns import tidy
from umbel.tables.notation import readings

RAISED = str.maketrans("0123456789", "⁰¹²³⁴⁵⁶⁷⁸⁹")


def marked_number(runs: Sequence[tuple[str, bool]]) -> str | None:
    """Returns a text like `12¹` if the runs, of which some are raised, would pass for one number.

    Any other text is left alone, since jobs spell a name or a level like kg/m2 with plain digits.
    """
    is_mixed = len({is_raised for text, is_raised in runs if text.strip()}) == 2
    if is_mixed and readings(tidy("".join(text for text, _ in runs))):
        return "".join(text.translate(RAISED) if is_raised else text for text, is_raised in runs)
    return None


def runs_of(text: str, starts: Sequence[tuple[int, bool]]) -> list[tuple[str, bool]]:
    """Splits a text at the characters where another font begins, as the binary formats list them."""
    ends = [*(start for start, _ in starts[1:]), len(text)]
    return [(text[start:end], is_raised) for (start, is_raised), end in zip(starts, ends, strict=True)]
