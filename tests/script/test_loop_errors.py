"""An error inside a script's loop must not count as the end of its training."""

from __future__ import annotations

import textwrap
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from umbel.script.loop_run import LoopRun

from .test_played_loops import NotingSilo

pytestmark = pytest.mark.essential

SCRIPT = """
import contextlib
def progress(items):
    yield from items
def fail():
    raise OSError
def restore():
    model["w"][:] = 1
def rounds():
    return run.rounds(range(4), model, 10, [], 1)
def train():
    try:
        for epoch in {items}:
            model["w"] += 1
            run.exchange({{}})
            run.report(10, {{"loss": 1.0}})
            if epoch == 1:
{leave}
{handler}
train()
{end}
"""
REPORT = 'run.report(10, {"loss": 1.0})'


def play(folder: Path, leave: str, handler: str, items: str = "rounds()", end: str = "") -> tuple[bool, bool, bool]:
    """Returns whether the script has closed, whether its error is after the loop, and whether it has closed wrongly."""
    silo = NotingSilo(folder, {"w": np.zeros(1)})
    run = LoopRun(silo)  # type: ignore[arg-type]
    names: dict[str, Any] = {"run": run, "model": {"w": np.zeros(1)}}
    leave, handler = textwrap.indent(leave, " " * 16), textwrap.indent(handler, " " * 4)
    with pytest.raises((OSError, SystemExit)) as raised:
        exec(SCRIPT.format(items=items, leave=leave, handler=handler, end=end), names)
    run.end_after_error(raised.value)
    return bool(silo.closings), run.is_after_loop(raised.value), run.has_closed_during(raised.value)


@pytest.mark.parametrize("items", ["rounds()", "progress(rounds())", "(bar := progress(rounds()))"])
@pytest.mark.parametrize(
    "leave", ["fail()", "with contextlib.nullcontext():\n  fail()\n  pass", "try: fail()\nfinally: pass"]
)
@pytest.mark.parametrize(
    "handler",
    [
        "finally: restore()",
        "finally: restore(); fail()",
        "except OSError as error: restore(); raise error",
        "except OSError: restore(); raise SystemExit(1)",
    ],
)
def test_no_closing_round_follows_an_error_of_the_loop(tmp_path: Path, items: str, leave: str, handler: str) -> None:
    assert play(tmp_path, leave, handler, items) == (False, False, False)


@pytest.mark.parametrize("items", ["rounds()", "(bar := progress(rounds()))"])
def test_a_report_while_the_loop_fails_is_found(tmp_path: Path, items: str) -> None:
    closed, _, closed_wrongly = play(tmp_path, "fail()", f"finally: restore(); {REPORT}", items)
    assert (closed, closed_wrongly) == (True, True)


@pytest.mark.parametrize("items", ["rounds()", "progress(rounds())"])
@pytest.mark.parametrize(
    ("leave", "handler", "end", "closes"),
    [
        ("break", "finally: restore(); fail()", "", True),
        ("break", "finally: fail()", "", False),
        ("return", "finally: restore()", "fail()", True),
        ("break", "finally: restore()", f"try: fail()\nfinally: {REPORT}", True),
        ("raise KeyError", f"except KeyError: restore(); {REPORT}", "fail()", True),
    ],
    ids=["restored", "unchanged", "return", "report in finally", "stopped by an exception"],
)
def test_an_error_after_early_stopping_is_after_the_loop(
    tmp_path: Path, items: str, leave: str, handler: str, end: str, closes: bool
) -> None:
    assert play(tmp_path, leave, handler, items, end) == (closes, True, False)
