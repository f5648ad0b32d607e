"""Runs a script of `umbel new` without a job, so that a test can look at its variables, or in a simulation."""

import contextlib
import io
import runpy
import sys
from pathlib import Path
from typing import Any
from unittest import mock

from umbel.cli.main import run


def alone(folder: Path, *args: Any) -> dict[str, Any]:
    """Does what `python train.py` does in the folder, and returns the script's variables."""
    with contextlib.chdir(folder), mock.patch.object(sys, "argv", ["train.py", *map(str, args)]):
        return runpy.run_path("train.py", run_name="__main__")


def simulate(folder: Path, *args: Any) -> None:
    """Runs `umbel simulate`, which has to succeed."""
    with contextlib.redirect_stdout(io.StringIO()) as output, contextlib.redirect_stderr(output):
        code = run(["simulate", str(folder), *map(str, args)])
    assert code == 0, output.getvalue()
