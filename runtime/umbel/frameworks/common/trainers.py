"""What the trainers of Hugging Face and Lightning have in common: they own the loop, so callbacks count and stop it."""

from __future__ import annotations

import inspect
import warnings
from typing import Any

from umbel.sdk.context import Context
from umbel.sdk.reported_metrics import Remark
from umbel.sdk.steps import Progress, TimeUp


def begin(progress: Progress) -> None:
    """Raises TimeUp if a script starts one more trainer although the round is closing."""
    if progress.delegated and progress.stop_here():
        progress.cut = True
        raise TimeUp
    progress.delegate(None, certain=False)


def rounds_before(ctx: Context) -> int:
    return max(0, ctx.round - 1)


def total_rounds(ctx: Context) -> int:
    return max(ctx.rounds, ctx.round, 1)


def stops_early(callbacks: list[Any], progress: Progress) -> bool:
    """Whether the training may end before its plan: the user has declared it, or else a callback sets the flag for that
    of either framework."""
    if progress.stops_early is not None:
        return progress.stops_early
    kinds = {kind for callback in callbacks for kind in type(callback).__mro__}
    others = [
        kind for kind in kinds if kind.__name__ != "DefaultFlowCallback" and not kind.__module__.startswith("umbel.")
    ]
    functions = [inspect.unwrap(f) for kind in others for f in vars(kind).values() if inspect.isfunction(f)]
    names = {name for function in functions for name in getattr(getattr(function, "__code__", None), "co_names", ())}
    return bool(names & {"should_stop", "should_training_stop", "should_epoch_stop"})


def begins_again(follower: object) -> Remark:
    """Returns the notice for a callback, a scheduler or a named setting that follows a metric or averages weights."""
    name = follower if isinstance(follower, str) else type(follower).__name__
    return Remark(
        f"{name} begins again",
        f"{name} acts within a round, and begins again in the next; over all rounds, use a schedule by steps or "
        "epochs, spec.rounds.stopWhen and spec.model.keep",
    )


def advance(scheduler: Any, position: int, progress: Progress) -> None:
    """Steps a learning-rate scheduler to where the earlier rounds have left it. One that follows a metric stays."""
    if "metrics" in inspect.signature(scheduler.step).parameters:
        progress.remarks += (begins_again(scheduler),)
        return
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", UserWarning)  # that the optimizer has not made a step yet
        for _ in range(position - getattr(scheduler, "last_epoch", 0)):
            scheduler.step()
