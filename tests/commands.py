"""The commands of `umbel` without a process for each: starting one takes more of the processors than most of them do.
What is meant to be tried as a program, or to run beside the test, is started as one."""

from __future__ import annotations

import contextlib
import io
from typing import Any

from umbel.cli.main import run


def umbel(*words: Any, fails: bool = False) -> str:
    """Returns what the command prints, or with ``fails`` its error."""
    with contextlib.redirect_stdout(io.StringIO()) as out, contextlib.redirect_stderr(io.StringIO()) as err:
        code = run([str(word) for word in words])
    assert (code != 0) == fails, out.getvalue() + err.getvalue()
    return err.getvalue() if fails else out.getvalue()
