"""Reads text files in any Unicode encoding.

PowerShell's ``>`` writes UTF-16, older Windows programs begin UTF-8 with a byte-order mark, and YAML allows both. Other
encodings cannot be recognized and are refused.
"""

from __future__ import annotations

import codecs
from pathlib import Path

MARKS = (  # UTF-32 first: its mark begins like that of UTF-16
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF8, "utf-8-sig"),
)
# Without a mark, the zero bytes of the first character show the encoding (section 5.2 of the YAML specification).
ZEROS = (
    ((True, True, True, False), "utf-32-be"),
    ((False, True, True, True), "utf-32-le"),
    ((True, False), "utf-16-be"),
    ((False, True), "utf-16-le"),
)


def read_text(path: Path) -> str:
    """Reads a text file in any Unicode encoding.

    Raises:
        OSError: If the file cannot be read.
        UnicodeDecodeError: If the file cannot be decoded. `not_text` returns a message for this error.
    """
    data = path.read_bytes()
    return data.decode(encoding_of(data))


def encoding_of(data: bytes) -> str:
    for mark, encoding in MARKS:
        if data.startswith(mark):
            return encoding
    for pattern, encoding in ZEROS:
        if tuple(byte == 0 for byte in data[: len(pattern)]) == pattern:
            return encoding
    return "utf-8"


def not_text(error: UnicodeDecodeError) -> str:
    """Returns a message that names the line with the fault."""
    line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
    return f"line {line} is not UTF-8 text"
