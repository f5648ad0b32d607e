"""Runs a check that silos of Umbel 0.2 cannot answer."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from umbel.sdk.questions import SilosRefused


@contextmanager
def checking(result: dict[str, Any]) -> Iterator[None]:
    """If a silo does not know a question of the block, the result is marked as ``unchecked``, which its report says. It
    then has the protection that it had in that silo's release."""
    try:
        yield
    except SilosRefused as error:
        if any(it.reason != "UnknownQuestion" for it in error.refusals.values()):
            raise
        result["unchecked"] = True
