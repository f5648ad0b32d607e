"""Only `umbel.status.decoder` searches a message of Umbel's, that of an earlier release. All else compares codes.

The writer and the reader of such a message share its words in a constant. So this looks for a constant that is searched
in a ``message``. The messages of Kubernetes, Slurm and libraries are searched for literals and patterns instead.
"""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
DECODER = ROOT / "runtime/umbel/status/decoder.py"
CONSTANT = r"(?:\w+\.)?[A-Z][A-Z_]{3,}\b"
FIELD = r'(?:\.message|"message"(?:, "")?[])]+)'
METHOD = r"\.(?:startswith|endswith|r?partition|removeprefix|removesuffix|split|replace)"
SEARCH = re.compile(
    rf"\b{CONSTANT} (?:not )?in (?:[\w.]+{FIELD}|[\w.]+[([]{FIELD}|message)(?![\w.])"
    rf"|(?:{FIELD}|\bmessage){METHOD}\({CONSTANT}"
    rf"|{FIELD} (?:==|!=|in) {CONSTANT}"
)


@pytest.mark.parametrize(
    ("line", "is_search"),
    [
        ("self.resumed = RESUMED in message", True),
        ('if RESUMED not in condition["message"]:', True),
        ("if message.startswith(reasons.TOO_MANY_DENIALS):", True),
        ('find(conditions, FAILED).get("message", "").endswith(SUBMIT_CHANGES)', True),
        ('str(ready.get("message")).partition(NOT_ENOUGH)', True),
        ('elif ready.get("message") == SNAPSHOT_RUNS:', True),
        ('if "exceeded quota" in error.message:', False),
        ("if message == forks.QUIT:", False),
        ("if SECURE_AGGREGATION in message.features:", False),
    ],
)
def test_a_search_is_recognized(line: str, is_search: bool) -> None:
    assert bool(SEARCH.search(line)) == is_search


def test_only_the_decoder_searches_a_message() -> None:
    files = {*(ROOT / "runtime/umbel").rglob("*.py"), *(ROOT / "operator/umbel_operator").rglob("*.py")} - {DECODER}
    lines = ((file, line) for file in sorted(files) for line in file.read_text("utf-8").splitlines())
    assert [f"{file.name}: {line.strip()}" for file, line in lines if "message" in line and SEARCH.search(line)] == []
