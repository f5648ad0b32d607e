"""Runs a script of `umbel new` without a job, so that a test can look at its variables."""

from __future__ import annotations

import contextlib
import runpy
import sys
from pathlib import Path
from typing import Any
from unittest import mock


def alone(folder: Path, *args: Any) -> dict[str, Any]:
    """Does what `python train.py` does in the folder, and returns the script's variables."""
    with contextlib.chdir(folder), mock.patch.object(sys, "argv", ["train.py", *map(str, args)]):
        return runpy.run_path("train.py", run_name="__main__")
