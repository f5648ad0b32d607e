"""Federates an existing training script. Outside a job these functions do nothing, so the script still trains alone.

In a job, the script runs once in each silo, and keeps running. At the end of a round it sends its weights, and loads
the global weights in place. Its optimizer, schedulers and variables persist across rounds.
"""

# The docstring above is a part of the manual. To change this package, start with `run`.

from __future__ import annotations  # so that `inspect.signature` needs no name that is imported only for typing

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence, Sized
from numbers import Integral
from typing import TYPE_CHECKING, Any

from umbel.script.epoch_batches import EpochBatches

if TYPE_CHECKING:
    from umbel.script.ending import EndingRun
    from umbel.sdk.data_names import DataNames

__all__ = ["attach", "data", "exchange", "report", "role", "rounds", "steps"]


# The process that a silo starts for the script sets these; see `umbel.client.scripts`. Outside a job, there is no run.
_run: EndingRun | None = None
_declared: DataNames | None = None  # from spec.data and spec.prepare
_role = "Train"


def data(
    *, features: Sequence[str] = (), classes: Sequence[str] = (), prepared: Mapping[str, Any] | None = None
) -> DataNames:
    """Returns the names of ``spec.data``, which put this silo's columns and labels into the job's order, and the result
    of ``spec.prepare``.

    Args:
        features: The features to use outside a job, or if it declares none.
        classes: The classes to use outside a job, or if it declares none.
        prepared: The result to use outside a job, or if it has no preparation, as JSON values.

    Example:
        >>> umbel.script.data(classes=["ash", "beech"]).class_numbers(["beech"]).tolist()
        [1]
    """
    from umbel.sdk.data_names import NO_NAMES, DataNames  # imports NumPy

    if _run is not None:
        _run.made.reads_names = True
    declared = _declared or NO_NAMES
    result = declared.prepared_json or ("" if prepared is None else json.dumps(dict(prepared)))
    return DataNames(declared.features or tuple(features), declared.classes or tuple(classes), result)


def role() -> str:
    """Returns ``Evaluate`` in a test silo, and otherwise ``Train``.

    A test silo needs no training data. There, give `rounds` the number of held-out examples. `steps` yields no batch,
    and `exchange` only loads the global weights.

    Example:
        >>> umbel.script.role()  # outside a job
        'Train'
    """
    return _role


def rounds[Item](
    items: Iterable[Item],
    model: Any,
    *,
    examples: int,
    keep: Sequence[Any] = (),
    every: int = 1,
    closing: bool = False,
    send_frozen: bool = True,
) -> Iterator[Item]:
    """Yields the script's epochs, and makes rounds of them. The job ends when the scripts of its silos do.

    Args:
        items: What the script loops over, such as ``range(epochs)``. The loop also ends when the job does.
        model: A torch module, or a dict of NumPy arrays or JAX pytrees. The global weights are written into it. Of a
            peft model, the frozen weights are not sent. A tensor with infinities stays in the silo.
        examples: The number of this silo's training examples. It is the silo's weight in the average.
        keep: What else has to survive a restart: objects with ``state_dict``, and dicts, lists, arrays or random
            generators that the script changes in place. Umbel always saves the default generators, and the torch
            optimizers, schedulers and gradient scalers from before the loop. A scaler or encoder of scikit-learn in
            ``keep`` is declared to be the silo's own.
        every: The number of items in a round. With steps as items, it is the number of steps.
        closing: Asks for a closing round with whatever weights the script has after the loop. A job that cannot have
            one then fails before any training, and not after it.
        send_frozen: If False, the parameters of a torch module that have ``requires_grad=False`` at this call stay in
            the silo. Every silo has to load the same values, and must never change them. Buffers are still sent.

    Example:
        ```python
        # train.py
        import numpy as np
        from umbel import script

        values, model = np.array([2.0, 4.0]), {"mean": np.zeros(1)}
        for epoch in script.rounds(range(2), model, examples=len(values)):
            model["mean"] += 0.5 * (values.mean() - model["mean"])
        ```

        >>> run = umbel.simulate(umbel.Job(script="train.py", privacy={"minExamples": 1}), quiet=True)
        >>> run.model["mean"].tolist()
        [2.25]
    """
    if not isinstance(every, int) or every < 1:
        raise ValueError(f"umbel.script.rounds: every is {every!r}; it must be a positive integer")
    _check_send_frozen("rounds", send_frozen)
    if not send_frozen and isinstance(model, Mapping):
        from umbel.script.errors import ScriptError  # imports NumPy

        raise ScriptError(
            "send_frozen=False needs a torch module, because a dict of arrays has no frozen weights; remove the "
            "argument, and omit the frozen arrays from the dict"
        )
    if _run is None:
        return iter(items)
    _run.send_frozen = send_frozen
    if closing:
        _run.closes_by = "`exchange` after the loop"
    return _run.rounds(items, model, examples, keep, every)


def attach[Item](
    trainer: Item,
    *,
    examples: int | None = None,
    held_out: int | None = None,
    steps: int | None = None,
    keep: Sequence[Any] = (),
    send_frozen: bool = True,
) -> Item:
    """Federates the trainer's one call of ``fit`` or ``train``, and returns the trainer. Each epoch is a round.

    The weights are exchanged before the validation. Its metrics are reported if the job has their names, after
    ``val_``, ``val/`` or ``eval_``. Early stopping, plateau schedulers and checkpoints then get the pooled values.

    Args:
        trainer: A `Trainer` of Lightning or Hugging Face, or a Keras model.
        examples: The number of this silo's training examples. It is needed only if they cannot be counted, as in a
            stream, in several loaders, or in a dataset of batches.
        held_out: The same for the examples of a validation.
        steps: With Hugging Face, the length of a round. The default is ``eval_steps`` if it evaluates by steps.
        keep: What has to survive a restart and is not in the trainer's checkpoint, as for `rounds`.
        send_frozen: If False, the weights that are frozen when the training starts stay in the silo, as for `rounds`.
            In Keras, these are the weights of layers with ``trainable = False``, except for their statistics.

    Example:
        >>> trainer = object()
        >>> umbel.script.attach(trainer) is trainer  # outside a job, it is left as it is
        True
    """
    global _run
    for name, value in (("examples", examples), ("held_out", held_out), ("steps", steps)):
        if value is not None and (not isinstance(value, Integral) or value < 1):
            raise ValueError(f"umbel.script.attach: {name} is {value!r}; it must be a positive integer")
    _check_send_frozen("attach", send_frozen)
    if _run is not None:
        from umbel.script import trainers

        # The process began with a run for the script's own loop. One for a trainer takes over its connection.
        silo = _run.hand_over()
        made = _run.made
        kind = trainers.PrivateRun if silo.privacy else trainers.TrainerRun
        _run = kind(
            silo, is_test_silo=_role == "Evaluate", examples=examples, held_out=held_out, steps=steps, keep=keep
        )
        _run.send_frozen = send_frozen
        _run.made = made
        trainers.attach(trainer, _run)
    return trainer


def _check_send_frozen(function: str, value: object) -> None:
    if not isinstance(value, bool):
        raise ValueError(f"umbel.script.{function}: send_frozen is {value!r}; it must be True or False")


def steps[Item](loader: Iterable[Item]) -> Iterable[Item]:
    """Returns the batches of an epoch, which end early if the round closes before this silo is done.

    Without it, a silo that is too slow for a round's deadline sends nothing.

    Args:
        loader: Exactly the batches that the epoch trains on. Partial work is scaled by its length, if it has one.
            In a job, the result is an iterator with the loader's ``len`` and attributes.

    Example:
        >>> list(umbel.script.steps(["batch 1", "batch 2"]))
        ['batch 1', 'batch 2']
    """
    if _run is None:
        return loader
    batches = _run.steps(loader)
    return EpochBatches(batches, loader) if isinstance(loader, Sized) else batches


def exchange(**metrics: Any) -> bool:
    """Ends a round: sends the weights, and returns with the global ones in their place.

    Call it after an epoch's training and before its validation. If you leave it out, it happens at the end of the
    loop's body. For an item that is not the last of its round, it does nothing and returns False. So with ``every``,
    validate under ``if script.exchange():``. Outside a job, it returns True.

    One more call after the loop is a closing round. It makes the job's model the mean of what the scripts have done
    since, such as loading averaged weights. That needs FedAvg or FedProx. A script that only goes back to an earlier
    global model, such as its best one, gets that round without this call.

    Args:
        metrics: Metrics of the training, such as ``loss=0.3``.

    Example:
        >>> model = {"mean": np.zeros(1)}
        >>> for epoch in umbel.script.rounds(range(2), model, examples=20):
        ...     model["mean"] += 1
        ...     is_global = umbel.script.exchange(loss=0.3)
        >>> model["mean"].tolist()  # outside a job, the script's own weights stay
        [2.0]
    """
    return _run is None or _run.exchange(metrics)


def report(examples: int, /, **metrics: Any) -> dict[str, Any]:
    """Reports the validation of the global model, and returns the same metrics pooled over all silos.

    Every silo gets the same values, so all lower their rate, or stop, in the same round. If the job withholds a value,
    the result is the last one that it has published, or NaN before the first. It is never the silo's own.

    After the loop, call it once with the final weights, as for a test set. There, a new value that cannot be published
    gives NaN and a notice.

    In an evaluation job, this may be the script's only call. The script then loads the models under test itself.

    Args:
        examples: The number of held-out examples.
        metrics: Means over them, or results of `umbel.metrics`. Each name is ``loss`` or one of ``spec.metrics``.

    Example:
        >>> umbel.script.report(40, loss=0.25)  # outside a job
        {'loss': 0.25}
    """
    global _run
    if _run is not None and _run.may_only_report():
        from umbel.script.report_only_run import ReportOnlyRun

        made = _run.made
        _run = ReportOnlyRun(_run.hand_over())
        _run.made = made
    return metrics if _run is None else _run.report(examples, metrics)
