"""Gives a notice if a script's own callback of Keras or Lightning keeps a count, which no later round can rely on.

Such a number is not stored: it may as well be a best loss or a time, which is meant for one round.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from numbers import Real
from typing import Any

from umbel.sdk.context import Context
from umbel.sdk.reported_metrics import Remark


@contextlib.contextmanager
def watched(callbacks: list[Any], ctx: Context, counter: str) -> Iterator[None]:
    """Applies to one training. ``counter``: the framework's own count of steps, which does go on."""
    before = [_numbers(callback) for callback in callbacks]
    yield
    for callback, numbers in zip(callbacks, before, strict=True):
        if changed := [name for name, value in _numbers(callback).items() if value != numbers.get(name)]:
            about = f"{type(callback).__name__}.{changed[0]}"
            text = (
                f"{about} has changed, and Umbel does not store a callback's attributes for the silo's next round; if "
                f"the training depends on it, compute it from {counter} or the epoch, which go on"
            )
            ctx._progress.remarks += (Remark(about, text),)


def _numbers(callback: Any) -> dict[str, str]:
    attributes = vars(callback).items()
    return {name: repr(value) for name, value in attributes if isinstance(value, Real) and not isinstance(value, bool)}
