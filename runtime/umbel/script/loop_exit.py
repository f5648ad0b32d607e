"""Tells an error that has ended a script's loop from one that has followed a `break`.

Both close the generator of `rounds` in the same way, and Python hides the error meanwhile. But the generator sees the
line at which the loop is left. Only an error after the loop comes from a later line, or from outside that function.
"""

from __future__ import annotations

import inspect
import traceback
from types import CodeType
from typing import NamedTuple


class LoopExit(NamedTuple):
    """Where a script has left its loop early: by `break`, by `return` or by an error."""

    code: CodeType
    line: int

    def is_caused_by(self, error: BaseException) -> bool:
        # `raise error` in a handler adds an outer entry for the same function, so the innermost one counts.
        lines = [line for frame, line in traceback.walk_tb(error.__traceback__) if frame.f_code is self.code]
        return bool(lines) and (lines[-1] or 0) <= self.line


def find_exit() -> LoopExit | None:
    """Call it in a generator that is being closed. Generators around that one, such as tqdm's, are passed over."""
    frame = inspect.currentframe()
    frame = frame.f_back if frame else None
    while frame and frame.f_code.co_flags & inspect.CO_GENERATOR:
        frame = frame.f_back
    return LoopExit(frame.f_code, frame.f_lineno) if frame and frame.f_lineno else None


def list_chain(error: BaseException | None) -> list[BaseException]:
    """Returns the error, and those that were being handled when it was raised."""
    chain: list[BaseException] = []
    while error is not None and error not in chain:
        chain.append(error)
        error = error.__context__
    return chain
