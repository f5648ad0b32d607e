"""Keeps the steps that `evaluate` makes with a scheduler, as in ``scheduler.step(loss)``, for the next training.

Only a training can change the silo's committed state. So the settings that an evaluation leaves are written to a small
file in ``ctx.state_dir``, with the digest of the committed state to which they apply. The next training begins with
them, and commits them. An evaluation that is repeated in its round replaces its own entry, so it counts once.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from umbel.common import files
from umbel.sdk.adapters.lasting.optimizer_state import from_bytes, to_bytes
from umbel.sdk.context import Context


class Entry(NamedTuple):
    """The ``settings`` of an optimizer and its schedulers after the evaluation in a ``round``. ``base``: the digest of
    the state that the last committed training has left."""

    round: int
    base: bytes
    settings: Any


def latest(name: str, ctx: Context) -> Entry | None:
    """Returns what the last evaluation before this round has left for the optimizer of this name, if anything."""
    if ctx.state_dir is None or not (path := ctx.state_dir / _file_name(name)).exists():
        return None
    entries = [Entry(*fields) for fields in from_bytes(path.read_bytes())]
    return next((entry for entry in reversed(entries) if entry.round < ctx.round), None)


def record(name: str, ctx: Context, entry: Entry) -> None:
    """Writes an entry. The one before it stays, because this round may be evaluated again."""
    assert ctx.state_dir is not None
    entries = [tuple(it) for it in (latest(name, ctx), entry) if it is not None]
    files.replace(ctx.state_dir / _file_name(name), to_bytes(entries), mode=0o600, durable=True)


def _file_name(name: str) -> str:
    return f".umbel-{name.replace('/', '-')}"
