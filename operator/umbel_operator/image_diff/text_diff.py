"""The unified diff of two texts, in bounded time. Pure."""

import difflib
from collections.abc import Iterator, Sequence

CONTEXT_LINES = 3
MOST_STEPS = 2_000_000  # of the search for equal lines in one file; about a second


class _BoundedMatcher(difflib.SequenceMatcher[str]):
    """difflib takes cubic time on some texts. Once its steps are used up, this matcher finds no more equal lines. The
    diff is then longer than it has to be, and still right."""

    b2j: dict[str, list[int]]

    def __init__(self, old: Sequence[str], new: Sequence[str]) -> None:
        super().__init__(None, old, new)
        self._old = old
        self._steps = 0

    def find_longest_match(
        self, alo: int = 0, ahi: int | None = None, blo: int = 0, bhi: int | None = None
    ) -> difflib.Match:
        if self._steps <= MOST_STEPS:
            self._steps += sum(1 + len(self.b2j.get(line, ())) for line in self._old[alo:ahi])
        if self._steps > MOST_STEPS:
            return difflib.Match(alo, blo, 0)
        return super().find_longest_match(alo, ahi, blo, bhi)


def hunks(old: bytes, new: bytes) -> Iterator[str]:
    """Yields the lines of the diff that follow its two file names. They may have any character but a line feed."""
    old_lines = _lines(old)
    new_lines = _lines(new)
    # Most edits are small. Leaving out the equal beginning and end keeps those within the steps in a file of any size.
    skipped = max(_equal_lines(old_lines, new_lines) - CONTEXT_LINES, 0)
    old_lines = old_lines[skipped:]
    new_lines = new_lines[skipped:]
    skipped_at_end = max(_equal_lines(old_lines[::-1], new_lines[::-1]) - 2 * CONTEXT_LINES, 0)
    old_lines = old_lines[: len(old_lines) - skipped_at_end]
    new_lines = new_lines[: len(new_lines) - skipped_at_end]
    for group in _BoundedMatcher(old_lines, new_lines).get_grouped_opcodes(CONTEXT_LINES):
        old_range = _range(group[0][1] + skipped, group[-1][2] + skipped)
        new_range = _range(group[0][3] + skipped, group[-1][4] + skipped)
        yield f"@@ -{old_range} +{new_range} @@"
        for operation, old_start, old_end, new_start, new_end in group:
            if operation == "equal":
                yield from _marked(" ", old_lines[old_start:old_end])
            else:
                yield from _marked("-", old_lines[old_start:old_end])
                yield from _marked("+", new_lines[new_start:new_end])


def _lines(text: bytes) -> list[str]:
    """Only a line feed ends a line, so that any other control character is seen. Bytes that are not UTF-8 are kept."""
    *whole, last = text.decode("utf-8", "surrogateescape").split("\n")
    return [f"{line}\n" for line in whole] + ([last] if last else [])


def _equal_lines(old: Sequence[str], new: Sequence[str]) -> int:
    """Counts the lines with which both begin."""
    differing = (number for number, (one, other) in enumerate(zip(old, new, strict=False)) if one != other)
    return next(differing, min(len(old), len(new)))


def _range(start: int, end: int) -> str:
    """Writes it as `diff -u` does, for which an empty range begins at the line before it."""
    if end - start == 1:
        return str(end)
    return f"{start + 1},{end - start}" if end > start else f"{start},0"


def _marked(mark: str, lines: Sequence[str]) -> Iterator[str]:
    for line in lines:
        yield mark + line.removesuffix("\n")
        if not line.endswith("\n"):
            yield "\\ No newline at end of file"
