"""The common part of all adapters: the user's functions, the examples, and the loop over epochs."""

from __future__ import annotations

import contextlib
from abc import abstractmethod
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any, Self

from umbel.sdk.adapters import remedies
from umbel.sdk.adapters.arguments import with_context
from umbel.sdk.adapters.examples import Examples, ExamplesOf, Loader
from umbel.sdk.adapters.lasting.state import adapter_state
from umbel.sdk.adapters.returned import by_name
from umbel.sdk.api import Client, Evaluation, Unsupported, Update
from umbel.sdk.batches import Batches
from umbel.sdk.context import Context
from umbel.sdk.reported_metrics import Remark, with_declared_names
from umbel.sdk.steps import TimeUp

Train = Callable[..., Any]  # (model, batches) or (model, batches, ctx)
Evaluate = Callable[..., Mapping[str, float]]
Steps = int | Callable[[Context], int] | None  # of a round, in place of epochs

MISCOUNTED = Remark(
    "miscounted",
    "`train` got only a part of an epoch, but may have divided its metrics by the length of a whole one, so they are "
    "left out; count the batches or examples in the loop",
)


def epochs(ctx: Context) -> float:
    given = ctx.config.get("epochs", 1)
    try:
        return float(given)
    except (TypeError, ValueError):
        raise ValueError(f"spec.app.config.epochs is {given!r}; it must be a number, 0 or more") from None


@contextlib.contextmanager
def until_deadline(ctx: Context, in_place: Callable[[], bool] = lambda: True) -> Iterator[None]:
    """Keeps the work of a function that cannot cope with the end of its batches: it asks for more for ever, calls
    `next`, or divides by their number. ``in_place``: whether the work is in the model that the function got."""
    progress = ctx._progress
    progress.interruptible = True
    try:
        yield
    except (TimeUp, StopIteration, ZeroDivisionError):
        if not (progress.cut and progress.done and in_place()):
            raise
        progress.doubtful = True


def refuse_proximal(ctx: Context) -> None:
    """Raises Unsupported if the strategy needs the proximal term or another one, because this adapter cannot add it to
    an optimiser's steps."""
    if ctx._terms.needed:
        raise Unsupported(
            f"this adapter cannot add to the gradients what {ctx.strategy} needs; write an umbel.Client with "
            "umbel.Proximal"
        )
    if ctx.strategy_parameters.get("mu", 0.0):
        raise Unsupported(
            f"this adapter cannot add the proximal term that {ctx.strategy} has with spec.strategy.parameters.mu; "
            "write an umbel.Client with umbel.Proximal, or set mu to 0"
        )


class Adapter(Client):
    """A client made of a script's functions. Each framework has a subclass.

    ``_train`` and ``_evaluate`` are the user's functions. They are always called with the context as third argument.
    """

    def __init__(self, train: Train, evaluate: Evaluate, examples: ExamplesOf, steps: Steps = None) -> None:
        self._steps = steps
        self._train = with_context(train, "train")
        self._evaluate: Evaluate = with_context(evaluate, "evaluate")
        self._examples = Examples(examples)
        self._shown: Context | None = None
        self._state: dict[str, Any] = {}  # during a training: the adapter's part of the silo's committed state

    def __getstate__(self) -> dict[str, Any]:
        """A copy of the client is for another silo, and gets a context of its own."""
        return {**vars(self), "_shown": None}

    def share_with(self, another: Self) -> None:
        """Give a copy for another virtual client what is costly to make and the same for all of them."""

    def num_examples(self, ctx: Context) -> int:
        return self._examples.count(self._examples.train(self._same_context(ctx)))

    def fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        ctx = self._same_context(ctx)
        with remedies.added(), adapter_state(ctx) as self._state:
            update = self._fit(parameters, ctx)
        self._state = {}
        ctx._progress.close()
        if ctx._progress.miscounted and update.metrics:
            ctx._progress.remarks += (MISCOUNTED,)
            return replace(update, metrics={})
        return update

    def evaluate(self, parameters: dict[str, Any], ctx: Context) -> Evaluation:
        ctx = self._same_context(ctx)
        test = self._examples.test(ctx)
        if not (count := self._examples.count(test)):
            raise Unsupported("this silo has no held-out examples, so it does not evaluate the model")
        with remedies.added():
            return Evaluation(count, by_name(self._measure(parameters, test, ctx)))

    def training_loss(self, parameters: dict[str, Any], ctx: Context) -> float:
        ctx = self._same_context(ctx)
        measured = by_name(self._measure(parameters, self._examples.train(ctx), ctx))
        measured = with_declared_names(measured, ["loss"], "evaluate")
        if "loss" not in measured:
            raise Unsupported("the strategy asks for the training loss: let `evaluate` return a metric named loss")
        return float(measured["loss"])

    def _epochs(self, ctx: Context) -> Iterator[Batches[Any]]:
        """Yields the batches for each call of `train` in this round."""
        return self._epochs_of(self._examples.train(ctx), ctx)

    def _epochs_of(self, loader: Loader, ctx: Context) -> Iterator[Batches[Any]]:
        count, steps = self._length(ctx)
        return ctx.epochs(loader, count, steps=steps)

    def _length(self, ctx: Context) -> tuple[float, int | None]:
        """Returns the epochs of a round, and the steps that replace them if there are any."""
        steps = self._steps(ctx) if callable(self._steps) else self._steps
        return epochs(ctx) if steps is None else 1, steps

    def _same_context(self, ctx: Context) -> Context:
        """Returns the one context object that the user's functions see, updated to ``ctx``. So a context that they keep
        stays valid."""
        self._shown = ctx if self._shown is None else self._shown.turn_to(ctx)
        return self._shown

    @abstractmethod
    def _fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        """Trains for one round."""

    @abstractmethod
    def _measure(self, parameters: Mapping[str, Any], batches: Loader, ctx: Context) -> Mapping[str, float]:
        """Returns the metrics of a model over batches."""
