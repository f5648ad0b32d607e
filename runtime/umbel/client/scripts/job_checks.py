"""Checks that a script which has reached its loop fits the job and its model."""

from collections.abc import Mapping

from umbel.common.contracts import failure_report
from umbel.common.contracts.failure_codes import LOCAL_SHAPE_CHANGED, UNKNOWN_LOOP_LENGTH
from umbel.common.contracts.script_length import UNCAPPED
from umbel.manifest import strategies
from umbel.manifest.traits import Trait
from umbel.script.errors import TRAIN_FROZEN
from umbel.script.messages import LoopReached
from umbel.sdk.api import Unsuitable, WrongResult
from umbel.sdk.call import ScriptJob
from umbel.sdk.context import Context, call_of
from umbel.tensors.layout import matches
from umbel.tensors.placeholder import is_placeholder


class OtherModel(Unsuitable):
    """The error that the script has made another model in this silo than the job has."""

    failure = failure_report.MODEL


def needs_optimizer_hooks(ctx: Context) -> bool:
    """Whether the strategy changes the gradients, or needs the number of the optimizer's steps."""
    return (
        bool(ctx.strategy_parameters.get("mu"))
        or call_of(ctx).gradient_additions.needed
        or strategies.has(ctx.strategy, Trait.STEP_COUNTS)
    )


def check_length(rounds: int | None, ctx: Context) -> None:
    """Raises WrongResult if neither the script's loop nor the job has a known end."""
    if rounds is None and ctx.rounds == UNCAPPED:
        raise WrongResult(UNKNOWN_LOOP_LENGTH)


def check_model(started: LoopReached, job: ScriptJob, shapes: Mapping[str, tuple[int, ...]]) -> None:
    """Checks that the script's model has the layout and the frozen weights of the job's model.

    Args:
        shapes: Those of the job's shared and private tensors. The script's private ones may have any other shape.

    Raises:
        OtherModel: The models differ.
    """
    _check_send_frozen(started, job)
    own = started.model.shapes
    private = {name: own[name] for name in shapes if name in own and matches(name, job.local_parameters)}
    _check_layout(started, {**shapes, **private})
    _check_frozen(started, dict(job.model.frozen))


def check_private_shapes(started: LoopReached, stored: Mapping[str, tuple[int, ...]]) -> None:
    """Raises WrongResult if a private tensor of a resumed script does not have the shape of the silo's stored one."""
    for name, shape in stored.items():  # `check_model` has compared the shared ones
        if started.model.shapes[name] != shape:
            raise WrongResult(LOCAL_SHAPE_CHANGED, f"{name!r}, from {shape} to {started.model.shapes[name]}")


def _check_send_frozen(started: LoopReached, job: ScriptJob) -> None:
    """Checks that the script and the job agree on which weights stay in the silo.

    Raises:
        OtherModel: One of them sends a weight that the other keeps.
    """
    model = started.model
    sent_by_job = [tensor.name for tensor in job.model.tensors if tensor.name in model.frozen]
    if sent_by_job and not model.send_frozen:
        raise OtherModel(
            f"{started.place}: send_frozen=False keeps {sent_by_job[0]!r} in the silo, but the job sends it; that "
            "argument cannot change after the job has started, and a file in spec.model.initial must not replace "
            "frozen weights: remove the argument, or start a new job whose script loads them"
        )
    sent_by_script = [name for name, _ in job.model.frozen if name in model.shapes and name not in model.frozen]
    if sent_by_script:
        raise OtherModel(
            f"{started.place}: the job keeps the frozen weight {sent_by_script[0]!r} in the silos, but this script "
            "would send it; that cannot change after the job has started, so freeze it before the training starts, "
            f"and keep send_frozen as it was. {TRAIN_FROZEN}"
        )


def _check_frozen(started: LoopReached, digests: Mapping[str, str]) -> None:
    """Checks that the script has the job's frozen weights, since these are never sent.

    Raises:
        OtherModel: A digest differs.
    """
    other = [name for name, digest in digests.items() if started.frozen.get(name) != digest]
    if other:
        raise OtherModel(
            f"{started.place}: this silo's frozen weights do not match the job's ({len(other)} of {len(digests)} "
            f"differ, {other[0]!r} first); if the script loads them from a folder of the silo, put the revision there "
            "that the job's author has used, or have the author run `umbel initial` again with this one; if they are "
            "random, set a seed before creating them; if their type depends on the device, run `umbel initial` on a "
            "machine like the silos'"
        )


def _check_layout(started: LoopReached, shapes: Mapping[str, tuple[int, ...]]) -> None:
    """Checks that the script's model has exactly these tensor names and shapes.

    Raises:
        OtherModel: A tensor is missing, extra, or of another shape.
    """
    model = started.model
    if is_placeholder(model.shapes) != is_placeholder(shapes):
        raise OtherModel(
            f"{started.place}: only one of this silo's script and the job has a model; a script that calls only "
            "`report` has to do so on spec.app.sample too, and its job has no spec.model.initial"
        )
    # The job needs only one name of tied tensors, and may lack frozen ones. Anything else that it lacks is surplus.
    surplus = {names[0] for names in model.tied if shapes.keys().isdisjoint(names)} - set(model.frozen)
    for name in sorted({*surplus, *shapes}):
        here = model.shapes.get(name)
        there = shapes.get(name)
        if here != there:
            here_is, there_is = ("is missing" if shape is None else f"has shape {shape}" for shape in (here, there))
            raise OtherModel(
                f"{started.place}: {name!r} {here_is} in this silo's model, but {there_is} in the job's; build the "
                "same model from every dataset and from spec.app.sample, and regenerate any file written by `umbel "
                "initial`, or name a tensor of the silo's own in spec.model.localParameters"
            )
