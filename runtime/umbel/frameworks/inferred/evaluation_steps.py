"""Keeps the steps that `evaluate` makes with a scheduler, as in ``scheduler.step(loss)``, for the next training.

Only a training can change the silo's committed state. So the settings that an evaluation leaves are written to a small
file in ``ctx.state_dir``, with the digest of the committed state to which they apply. The next training begins with
them, and commits them. An evaluation that is repeated in its round replaces its own entry, so it counts once.
"""

from typing import Any, NamedTuple

from umbel.common import files
from umbel.sdk.context import Context


class EvaluationRecord(NamedTuple):
    """A record of the learning rates and scheduler positions after one round's evaluation.

    ``base`` is the digest of the state that the last committed training left. The record applies only on top of it.
    """

    round: int
    base: bytes
    settings: Any


def latest(name: str, ctx: Context) -> EvaluationRecord | None:
    """Returns what the last evaluation before this round has left for the optimizer of this name, if anything."""
    if ctx.state_dir is None:
        return None
    path = ctx.state_dir / _file_name(name)
    if not files.exists(path):
        return None
    from umbel.frameworks.inferred.pickling import from_bytes  # needs torch, which Keras does not

    entries = [EvaluationRecord(*fields) for fields in from_bytes(path.read_bytes())]
    return next((entry for entry in reversed(entries) if entry.round < ctx.round), None)


def record(name: str, ctx: Context, entry: EvaluationRecord) -> None:
    """Writes an entry. The one before it stays, because this round may be evaluated again."""
    from umbel.frameworks.inferred.pickling import to_bytes

    assert ctx.state_dir is not None
    entries = [tuple(recorded) for recorded in (latest(name, ctx), entry) if recorded is not None]
    files.replace(ctx.state_dir / _file_name(name), to_bytes(entries), mode=0o600, durable=True)


def _file_name(name: str) -> str:
    return f".umbel-{name.replace('/', '-')}"
