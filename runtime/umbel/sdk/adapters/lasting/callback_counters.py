"""Gives a notice if a script's own callback of Keras or Lightning keeps a count, which no later round can rely on.

Such a number is not stored: it may as well be a best loss or a time, which is meant for one round.
"""

from __future__ import annotations

import contextlib
import dis
import inspect
from collections.abc import Iterator
from numbers import Integral, Real
from typing import Any

from umbel.sdk.context import Context
from umbel.sdk.reported_metrics import Remark


@contextlib.contextmanager
def watched(callbacks: list[Any], ctx: Context, counter: str) -> Iterator[None]:
    """Applies to one training. ``counter``: the framework's own count of steps, which does go on."""
    before = [_numbers(callback) for callback in callbacks]
    yield
    for callback, numbers in zip(callbacks, before, strict=True):
        changed = [name for name, value in _numbers(callback).items() if value != numbers.get(name)]
        if counts := [name for name in changed if _may_count(callback, name)]:
            about = f"{type(callback).__name__}.{counts[0]}"
            text = (
                f"{about} has changed, and Umbel does not store a callback's attributes for the silo's next round; if "
                f"the training depends on it, compute it from {counter} or the epoch, which go on"
            )
            ctx._progress.remarks += (Remark(about, text),)


def _may_count(callback: Any, name: str) -> bool:
    """Whether an attribute is an integer, or a method reads it and then sets it, as in ``self.beta += 0.1``.

    A start time or a last loss is only overwritten, so the next round does not miss it.
    """
    for method in (member for kind in type(callback).__mro__ for member in vars(kind).values()):
        if inspect.isfunction(method) and inspect.isfunction(plain := inspect.unwrap(method)):
            uses = [use.opname for use in dis.get_instructions(plain) if use.argval == name]
            if "LOAD_ATTR" in uses and "STORE_ATTR" in uses[uses.index("LOAD_ATTR") :]:
                return True
    return isinstance(getattr(callback, name), Integral)


def _numbers(callback: Any) -> dict[str, str]:
    attributes = vars(callback).items()
    return {name: repr(value) for name, value in attributes if isinstance(value, Real) and not isinstance(value, bool)}
