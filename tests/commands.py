"""Runs `umbel` commands in the test's process, because starting a process costs more CPU than most commands do. A test
starts a real process only to test the program itself, or to run a command in the background.
"""

import contextlib
import io
from typing import Any

from umbel.cli.main import run


def umbel(*words: Any, fails: bool = False) -> str:
    """Returns what the command prints, or with ``fails`` its error."""
    out, err = _run(words, fails=fails)
    return err if fails else out


def umbel_notes(*words: Any) -> str:
    """Returns what a successful command prints on standard error."""
    return _run(words, fails=False)[1]


def _run(words: tuple[Any, ...], *, fails: bool) -> tuple[str, str]:
    with contextlib.redirect_stdout(io.StringIO()) as out, contextlib.redirect_stderr(io.StringIO()) as err:
        code = run([str(word) for word in words])
    assert (code != 0) == fails, out.getvalue() + err.getvalue()
    return out.getvalue(), err.getvalue()
