"""Decides whether the work that a silo has done for one task also serves a new task.

Work belongs to a round and a model, and not to an attempt or to a server's process. So after an outage, a restart of
the server or an abandoned attempt, a silo goes on with its training or sends the finished update again.

What is reused is the plain result, together with its receipt, its pending state and its residual. Masks are never
reused: each attempt has a secure sum of its own, and the server may know a dropped silo's keys from the last one.
"""

from typing import NamedTuple

from umbel.wire import umbel_pb2 as pb

# The fields of a task that decide its result. The others say which attempt it is, how much time it has, how the model
# travels, what was committed before that model, and which earlier updates can still count.
DECIDING_FIELDS = (
    "phase",
    "round",
    "model_version",
    "model_digest",
    "strategy",
    "strategy_parameters",
    "training_loss",
    "accepts_partial",
    "rounds",
)
MORE_TIME_SECONDS = 1.0  # two tasks with the same timeout differ by the time that their messages took


class EarlierWork(NamedTuple):
    """A call of the user's code that is running or has returned.

    Attributes:
        failed: Whether the call has no usable result.
        cut_short_after: If the update is partial, the seconds that its task allowed.
    """

    task: pb.Task
    failed: bool = False
    cut_short_after: float | None = None


def can_reuse(work: EarlierWork, task: pb.Task) -> bool:
    if work.failed or any(getattr(work.task, name) != getattr(task, name) for name in DECIDING_FIELDS):
        return False
    # With the same time, another training would be cut short at about the same step. With more, it gets further.
    return work.cut_short_after is None or task.seconds_left <= work.cut_short_after + MORE_TIME_SECONDS
