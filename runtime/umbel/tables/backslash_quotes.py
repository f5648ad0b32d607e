"""Rewrites text in which a backslash escapes a quote, as Spark writes CSV, to the usual form with doubled quotes.

The backslash has that meaning only within quotes. The `escapechar` of Python and Arrow would also apply it outside,
where a value that ends with a backslash would swallow its delimiter.
"""

import io
import re
from typing import IO, Any

QUOTE_OR_ESCAPE = re.compile(r'\\?"|\\\\')
CHUNK = 1 << 16


def with_doubled_quotes(file: IO[str]) -> IO[str]:
    """Returns the rewritten text as a file, which closes ``file`` with itself."""
    return io.TextIOWrapper(io.BufferedReader(_Rewriter(file)), "utf-8")


class _Rewriter(io.RawIOBase):
    def __init__(self, file: IO[str]) -> None:
        self._file = file
        self._pending = io.BytesIO()
        self._is_in_quotes = False

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        count = self._pending.readinto(buffer)
        if not count:
            lines = self._file.read(CHUNK) + self._file.readline()  # whole ones, so that no escape is cut in two
            self._pending = io.BytesIO(QUOTE_OR_ESCAPE.sub(self._rewrite, lines).encode())
            count = self._pending.readinto(buffer)
        return count

    def close(self) -> None:
        self._file.close()
        super().close()

    def _rewrite(self, match: re.Match[str]) -> str:
        if match[0] == '"':
            self._is_in_quotes = not self._is_in_quotes
        elif self._is_in_quotes:
            return '""' if match[0] == '\\"' else "\\"
        return match[0]
