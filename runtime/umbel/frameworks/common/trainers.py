"""What the trainers of Hugging Face and Lightning have in common: they own the loop, so callbacks count and stop it."""

import inspect
import warnings
from typing import Any

from umbel.sdk.call_report import CallReport
from umbel.sdk.context import Context
from umbel.sdk.reported_metrics import Remark
from umbel.sdk.step_counter import StepCounter, TimeUp


def delegate_steps(counter: StepCounter) -> None:
    """Lets a trainer count the steps from now on. Raises TimeUp if a script starts a further one after the deadline."""
    if counter.delegated and counter.stop_here():
        counter.cut = True
        raise TimeUp
    counter.delegate(None, certain=False)


def rounds_before(ctx: Context) -> int:
    return max(0, ctx.round - 1)


def total_rounds(ctx: Context) -> int:
    return max(ctx.rounds, ctx.round, 1)


def stops_early(callbacks: list[Any], counter: StepCounter) -> bool:
    """Whether the training may end before its planned steps: as the user has declared, or else if the code of a
    callback mentions a stop flag of Lightning or transformers."""
    if counter.stops_early is not None:
        return counter.stops_early
    names: set[str] = set()  # of the attributes and globals in the callbacks' methods
    for cls in {base for callback in callbacks for base in type(callback).__mro__}:
        # These stop only at the planned end, or at the deadline.
        if cls.__name__ == "DefaultFlowCallback" or cls.__module__.startswith("umbel."):
            continue
        for method in filter(inspect.isfunction, vars(cls).values()):
            code = getattr(inspect.unwrap(method), "__code__", None)
            names.update(getattr(code, "co_names", ()))
    return bool(names & {"should_stop", "should_training_stop", "should_epoch_stop"})


def begins_again(component: object) -> Remark:
    """Returns the notice that a callback, scheduler or named setting, such as EarlyStopping, is reset each round."""
    name = component if isinstance(component, str) else type(component).__name__
    return Remark(
        f"{name} begins again",
        f"{name} acts within a round, and resets in the next round; to act across rounds, use a schedule by steps or "
        "epochs, spec.rounds.stopWhen and spec.model.keep",
    )


def fast_forward_scheduler(scheduler: Any, position: int, report: CallReport) -> None:
    """Steps a learning-rate scheduler to where the earlier rounds have left it. One that follows a metric stays."""
    if "metrics" in inspect.signature(scheduler.step).parameters:
        report.add(begins_again(scheduler))
        return
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", UserWarning)  # that the optimizer has not made a step yet
        for _ in range(position - getattr(scheduler, "last_epoch", 0)):
            scheduler.step()
