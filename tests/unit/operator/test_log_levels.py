"""The level of the operator's and the agent's log applies to Umbel's own lines, and never makes a library verbose."""

import json
import subprocess
import sys

import pytest

SCRIPT = """
import logging, sys
from umbel_operator.service import logs
logs.set_up(sys.argv[1])
for level in ("debug", "info", "warning", "error"):
    getattr(logs, level)("umbel")
    for library in ("kopf.objects", "aiohttp.access", "other"):
        getattr(logging.getLogger(library), level)(library)
"""


@pytest.mark.parametrize(
    ("level", "lowest"),
    [
        ("debug", {"umbel": "debug", "other": "info", "kopf.objects": "warning", "aiohttp.access": "warning"}),
        ("error", {"umbel": "error", "other": "error", "kopf.objects": "error", "aiohttp.access": "error"}),
    ],
)
def test_lowest_level_of_each_logger(level: str, lowest: dict[str, str]) -> None:
    log = subprocess.run([sys.executable, "-c", SCRIPT, level], capture_output=True, check=True, text=True).stderr
    assert {line["event"]: line["level"] for line in map(json.loads, reversed(log.splitlines()))} == lowest
