"""An error inside a script's loop looks like a `break`, and must not count as the end of its training."""

import textwrap
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from umbel.script.loop_run import LoopRun

from .played_silo import ClosingSilo

pytestmark = pytest.mark.essential

SCRIPT = """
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


def play(folder: Path, leave: str, handler: str, items: str = "rounds()", end: str = "") -> tuple[bool, bool]:
    """Returns whether the script has closed, and whether the job then fails instead of restarting the script."""
    silo = ClosingSilo(folder, {"w": np.zeros(1)})
    run = LoopRun(silo)  # type: ignore[arg-type]
    names: dict[str, Any] = {"run": run, "model": {"w": np.zeros(1)}}
    leave, handler = textwrap.indent(leave, " " * 16), textwrap.indent(handler, " " * 4)
    try:
        exec(SCRIPT.format(items=items, leave=leave, handler=handler, end=end), names)
    except (OSError, SystemExit) as error:
        run.end_after_error(error)
        return bool(silo.closings), run.may_have_closed_too_early
    pytest.fail("the script has not failed")


@pytest.mark.parametrize("items", ["rounds()", "progress(rounds())"])
@pytest.mark.parametrize(
    "handler",
    ["finally: restore()", f"finally: restore(); {REPORT}", "except OSError: restore(); raise SystemExit(1)"],
)
def test_a_closing_round_after_an_error_of_the_loop_fails_the_job(tmp_path: Path, items: str, handler: str) -> None:
    assert play(tmp_path, "fail()", handler, items) == (True, True)


def test_a_loop_that_is_still_referenced_is_found_too(tmp_path: Path) -> None:
    items = "(bar := progress(rounds()))"
    assert play(tmp_path, "fail()", f"finally: restore(); {REPORT}", items) == (True, True)


def test_an_error_of_the_loop_alone_causes_no_closing_round(tmp_path: Path) -> None:
    assert play(tmp_path, "fail()", "finally: pass") == (False, False)


@pytest.mark.parametrize(
    ("leave", "end", "fails_the_job"),
    [("break", "fail()", True), ("break", f"{REPORT}; fail()", False), ("pass", "fail()", False)],
    ids=["break", "break and report", "whole loop"],
)
def test_an_error_after_the_loop_keeps_the_best_weights(
    tmp_path: Path, leave: str, end: str, fails_the_job: bool
) -> None:
    assert play(tmp_path, leave, "finally: restore()", end=end) == (True, fails_the_job)
