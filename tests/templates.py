"""Runs the scripts of `umbel new`, without paying for the import of their frameworks in each silo."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import runpy
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

from umbel.client.scripts import __main__ as script_main
from umbel.client.scripts import process


def alone(folder: Path, *args: Any) -> dict[str, Any]:
    """Does what `python train.py` does in the folder, and returns the script's variables."""
    with contextlib.chdir(folder), mock.patch.object(sys, "argv", ["train.py", *map(str, args)]):
        return runpy.run_path("train.py", run_name="__main__")


class ForkedScript:
    """Stands in for the `Popen` of a script's process. It runs the same code, in a fork of the test's process."""

    def __init__(self, command: Sequence[str], *, env: dict[str, str], **_: Any) -> None:
        self._child = multiprocessing.get_context("fork").Process(target=self._main, args=(command[-1], env))
        self._child.start()
        self.kill = self._child.kill

    @staticmethod
    def _main(descriptor: str, env: dict[str, str]) -> None:
        sys.modules["torch"].set_num_threads(1)  # the parent's threads do not exist here
        sys.argv = ["", descriptor]
        os.environ.update(env)
        sys.exit(script_main.main())

    def poll(self) -> int | None:
        return self._child.exitcode

    def wait(self, timeout: float | None = None) -> int | None:
        self._child.join(timeout)
        return self._child.exitcode


@contextlib.contextmanager
def forked_scripts() -> Iterator[None]:
    """Use it after `alone`, which has imported the framework."""
    with mock.patch.object(process, "subprocess", SimpleNamespace(**{**vars(subprocess), "Popen": ForkedScript})):
        yield
