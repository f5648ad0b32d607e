#!/usr/bin/env python3
"""Writes docs/reference/failure-codes.md from the table of failure codes.

.venv/bin/python hack/codedoc.py          # prints it
.venv/bin/python hack/codedoc.py --write  # replaces docs/reference/failure-codes.md
"""

import sys
from pathlib import Path

from umbel.common.contracts.failure_codes import CODES

TARGET = Path(__file__).resolve().parents[1] / "docs/reference/failure-codes.md"
BEGINNING = """\
# Failure codes

If the job's code would give a wrong model or wrong metrics, the job fails, and one of these codes is its reason. One
listed silo is enough. In a pool, a quorum of devices has to report the code. Only the code leaves the silo, and the
silo's log has the details. Some jobs [go on](../troubleshooting.md#a-silo-fails) after `UpdateNotFinite`,
`UpdateOutOfRange` and failures that would give `CodeKeepsFailing`.

The job keeps its checkpoints. Correct the code, and go on with `umbel run --resume DIR`, or on a hub with
`spec.continueFrom`, unless the remedy names a new job. This page is made from the code by `hack/codedoc.py`.

| code | cause | remedy |
|---|---|---|
"""


def format_cell(text: str) -> str:
    """A sentence that begins with the name of a field keeps its case."""
    first_word = text.split()[0]
    return (text[0].upper() + text[1:] if first_word.isalpha() else text).replace("|", "\\|") + "."


def render() -> str:
    rows = (
        f"| `{code.name}` | {format_cell(code.text)} | {format_cell(code.remedy)} |\n"
        for code in sorted(CODES.values())
    )
    return BEGINNING + "".join(rows)


if __name__ == "__main__":
    if "--write" in sys.argv:
        TARGET.write_text(render(), "utf-8")
    else:
        sys.stdout.write(render())
