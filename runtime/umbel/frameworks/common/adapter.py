"""The common part of all adapters: the user's functions, the examples, and the loop over epochs."""

import contextlib
from abc import abstractmethod
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Self

from umbel.errors import described
from umbel.frameworks.common.arguments import with_context
from umbel.frameworks.common.by_example.counting import CountedMetrics, evaluate_per_example
from umbel.frameworks.common.examples import ITERATOR, Count, Examples, ExamplesOf, Loader
from umbel.frameworks.common.returned import metrics_by_name
from umbel.sdk.adapter_state import adapter_state
from umbel.sdk.api import Client, Evaluation, Unsupported, Update
from umbel.sdk.batches import Batches, epochs_of
from umbel.sdk.context import Context, call_of, overwrite, seed_loader
from umbel.sdk.loaders import is_iterator, length_of, passes_of
from umbel.sdk.reported_metrics import Remark, with_declared_names
from umbel.sdk.solver_check import UNSEEN_STEPS, is_normalized
from umbel.sdk.step_counter import TimeUp
from umbel.tensors.checkpoint_names import ConvertedCheckpoint

Train = Callable[..., Any]  # (model, batches) or (model, batches, ctx)
Evaluate = Callable[..., Mapping[str, float]]
Steps = int | Callable[[Context], int] | None  # of a round, in place of epochs

MISCOUNTED = Remark(
    "miscounted",
    "`train` got only a part of an epoch, but may have divided its metrics by the length of a whole one, so the "
    "metrics are dropped; count the batches or examples in the loop",
)

FEATURES = (
    "`features` of umbel.sklearn.federate is the number of columns of the inputs; if a pipeline begins with texts or "
    "named columns, set it to the number of columns that its frozen steps output"
)
REMEDIES = {  # by a part of the exception's text
    "Expected more than 1 value per channel": (
        "BatchNorm cannot train on a batch of one example; if it is the last batch of an epoch, drop it in the "
        "loader (drop_last=True)"
    ),
    "SequentialDataset": (
        "the inputs have a different dtype than the model; pass the dtype to umbel.sklearn.federate, as in "
        "dtype=np.float32"
    ),
    "'Pipeline' object has no attribute 'partial_fit'": "call `fit`, which continues from the received weights",
    "Unrecognized data type: x=<umbel.": (
        "Keras' `fit` does not accept a list of batches; have `examples` return a PyDataset or a DataLoader, or all "
        "examples at once"
    ),
    "Initialization coef is of shape": FEATURES,
    "features as input": FEATURES,
}


def read_epochs(ctx: Context) -> float:
    epochs = ctx.config.get("epochs", 1)
    try:
        return float(epochs)
    except TypeError, ValueError:
        raise ValueError(f"spec.app.config.epochs is {epochs!r}; it must be a non-negative number") from None


@contextlib.contextmanager
def until_deadline(ctx: Context, in_place: Callable[[], bool] = lambda: True) -> Iterator[None]:
    """Suppresses the exception of a `train` whose batches have ended at the deadline, so that its partial work is sent.

    Such a function may ask for more batches for ever (TimeUp), call `next`, or divide by their number. ``in_place``
    tells whether it has trained the model that it got, since an interrupted call returns no other.
    """
    counter = call_of(ctx).counter
    counter.interruptible = True
    try:
        yield
    except TimeUp, StopIteration, ZeroDivisionError:
        if not (counter.cut and counter.done and in_place()):
            raise
        counter.doubtful = True  # so the update is not scaled up to the planned steps


def refuse_proximal(ctx: Context) -> None:
    """Refuses a strategy that adds a term to the gradients, for adapters that cannot change an optimizer's steps.

    Raises:
        Unsupported: The strategy needs the proximal term or another addition.
    """
    if call_of(ctx).gradient_additions.needed:
        raise Unsupported(
            f"this adapter cannot add to the gradients what {ctx.strategy} needs; write an umbel.Client with "
            "umbel.Proximal, or `strategy: {name: FedAvg}`"
        )
    if ctx.strategy_parameters.get("mu", 0.0):
        raise Unsupported(
            f"this adapter cannot add the proximal term that {ctx.strategy} has with spec.strategy.parameters.mu; "
            "write an umbel.Client with umbel.Proximal, or set mu to 0"
        )


class Adapter(Client):
    """A client made of a script's functions. Each framework has a subclass.

    The user's functions are stored as ``_train`` and ``_evaluate``, which always take the context as third argument.

    Attributes:
        how_frozen: Text for ``--dry-run`` on how the framework marks frozen tensors.
        how_buffers: Text for ``--dry-run`` on how the framework marks buffers.
        how_stops: Text for ``--dry-run`` on how Umbel infers whether a training can stop early.
    """

    evaluates_by_example = True  # so it may release metrics under differential privacy
    how_frozen = ""
    how_buffers: str
    how_stops = "the source of the loops in `train`"

    def __init__(self, train: Train, evaluate: Evaluate, examples: ExamplesOf, steps: Steps = None) -> None:
        self._steps = steps
        self._stops_early: bool | None = None
        self._train = with_context(train, "train")
        self._evaluate: Evaluate = with_context(evaluate, "evaluate")
        self._examples = Examples(examples)
        self._examples.has_steps = steps is not None
        self._user_context: Context | None = None
        self._state: dict[str, Any] = {}  # during a training: the adapter's part of the silo's committed state

    def __getstate__(self) -> dict[str, Any]:
        """Omits the context, because a copy of the client is for another silo and gets its own."""
        return {**vars(self), "_user_context": None}

    def declare(self, num_examples: Count, stops_early: bool | None) -> Self:
        """Takes the arguments of `federate` that replace an inference. Raises TypeError."""
        if num_examples is not None and not callable(num_examples):
            raise TypeError(
                f"num_examples is {num_examples!r}; it must be a function that counts the examples of a silo's "
                "loader, such as `lambda batches: len(batches.dataset)`"
            )
        if not isinstance(stops_early, bool | None):
            raise TypeError(f"stops_early is {stops_early!r}; it must be True or False")
        self._examples.declared_count = num_examples
        self._stops_early = stops_early
        return self

    def declarations(self) -> Iterator[str]:
        """Yields a line for each argument of `declare`: what it says, or what is inferred in its place."""
        if self._examples.declared_count is None:
            yield "the examples, a silo's weight, are inferred from its data; declare federate(…, num_examples=…)"
        else:
            yield "the examples, a silo's weight, are declared by num_examples"
        if self._stops_early is None:
            yield (
                f"whether all planned steps would be made is inferred from {self.how_stops} when a deadline cuts "
                "them; declare federate(…, stops_early=False), or True"
            )
        else:
            effect = "counts as it is" if self._stops_early else "can be scaled to the planned steps"
            yield f"work that a deadline cuts {effect}, as declared by stops_early={self._stops_early}"

    def planned(self, ctx: Context) -> str:
        """Describes the length of this silo's training in a round."""
        ctx = self._same_context(ctx)
        epochs, steps = self._round_length(ctx)
        lengths = [length_of(loader) for loader in passes_of(self._examples.train(ctx), epochs, steps, round_=1)]
        if None in lengths:
            return "no planned steps, since the loader has no length; declare federate(…, steps=…)"
        source = "config.epochs × the loader's length" if steps is None else "declared by steps"
        return f"{sum(filter(None, lengths))} planned steps a round ({source})"

    def check_job(self, job: Context) -> None:
        """Checks, without creating a model, that this adapter can train in rounds with a context like ``job``.

        Raises:
            Unsupported: The adapter cannot train in this job.
        """

    def converted(self, files: Sequence[Path]) -> ConvertedCheckpoint | None:
        """Lets the framework read a checkpoint, after `initial`. Returns None if it reads none. Raises Unsupported."""
        return None

    def check_model(self, job: Context, zeros: Collection[str] | None = None) -> None:
        """Checks the model that ``initial`` has just created, before any data is available.

        Args:
            zeros: The names of the all-zero tensors, if the job starts from a file.

        Raises:
            Unsupported: The model cannot be trained in this job's rounds.
        """

    def share_with(self, another: Self) -> None:
        """Gives a copy for another virtual client what is costly to make and the same for all of them."""

    def num_examples(self, ctx: Context) -> int:
        ctx = self._same_context(ctx)
        if ctx.role == "Evaluate":
            return self._held_out_count(self._examples.test(ctx))
        return self._examples.count(self._examples.train(ctx))

    def fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        ctx = self._same_context(ctx)
        call_of(ctx).counter.stops_early = self._stops_early
        with add_remedies(), adapter_state(ctx) as self._state:
            update = self._fit(parameters, ctx)
        self._state = {}
        call_of(ctx).counter.close()
        call_of(ctx).report.add(*self._examples.remarks())
        # FedNova divides by the number of local steps, which a single call such as `model.fit(x, y)` hides.
        if is_normalized(ctx) and self._counts_only_calls(ctx):
            call_of(ctx).report.add(UNSEEN_STEPS)
        if call_of(ctx).counter.miscounted and update.metrics:
            call_of(ctx).report.add(MISCOUNTED)
            return replace(update, metrics={})
        return update

    def _counts_only_calls(self, ctx: Context) -> bool:
        """Whether a finished training has no more known steps than calls of `train`."""
        counter = call_of(ctx).counter
        if counter.recounted or counter.reported or counter.cut:
            return False
        epochs, _ = self._round_length(ctx)
        return counter.done <= epochs

    def evaluate(self, parameters: dict[str, Any], ctx: Context) -> Evaluation:
        ctx = self._same_context(ctx)
        test = seed_loader(ctx, self._examples.test(ctx))
        count = self._held_out_count(test)
        if not count:
            raise Unsupported("this silo has no held-out examples, so it does not evaluate the model")
        with add_remedies():
            metrics = metrics_by_name(self._measure_held_out(parameters, test, ctx))
        return Evaluation(metrics.examples if isinstance(metrics, CountedMetrics) else count, metrics)

    def _measure_held_out(self, parameters: Mapping[str, Any], batches: Loader, ctx: Context) -> Mapping[str, float]:
        """Evaluates the held-out data, per example under differential privacy to bound each one's effect."""
        dp_sgd = call_of(ctx).dp_sgd
        if dp_sgd is None:
            return self._measure(parameters, batches, ctx)
        return evaluate_per_example(partial(self._measure, parameters, ctx=ctx), batches, dp_sgd.metrics)

    def _held_out_count(self, batches: Loader) -> int:
        return self._examples.count(batches)

    def training_loss(self, parameters: dict[str, Any], ctx: Context) -> float:
        ctx = self._same_context(ctx)
        batches = self._examples.train(ctx)
        if is_iterator(batches):
            raise Unsupported(
                "the strategy asks for the training loss, which is undefined for an infinite stream of batches; use "
                "a list"
            )
        metrics = metrics_by_name(self._measure(parameters, seed_loader(ctx, batches), ctx))
        metrics = with_declared_names(metrics, ["loss"], "evaluate")
        if "loss" not in metrics:
            raise Unsupported("the strategy asks for the training loss: have `evaluate` return a metric named loss")
        return float(metrics["loss"])

    def _epochs(self, ctx: Context) -> Iterator[Batches[Any]]:
        """Yields the batches for each call of `train` in this round."""
        return self._epochs_of(self._examples.train(ctx), ctx)

    def _epochs_of(self, loader: Loader, ctx: Context) -> Iterator[Batches[Any]]:
        epochs, steps = self._round_length(ctx)
        if not is_iterator(loader):
            return ctx.epochs(loader, epochs, steps=steps)
        if steps is None:
            raise TypeError(ITERATOR)
        return epochs_of(
            passes_of(seed_loader(ctx, loader), epochs, steps, ctx.round), call_of(ctx).counter, endless=True
        )

    def _round_length(self, ctx: Context) -> tuple[float, int | None]:
        """Returns the epochs of a round, and the steps that replace them if there are any."""
        steps = self._steps(ctx) if callable(self._steps) else self._steps
        return (read_epochs(ctx), None) if steps is None else (1, steps)

    def _same_context(self, ctx: Context) -> Context:
        """Returns the one context object that the user's functions see, updated to ``ctx``. So a context that they keep
        stays valid."""
        self._user_context = ctx if self._user_context is None else overwrite(self._user_context, ctx)
        return self._user_context

    @abstractmethod
    def _fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        """Trains for one round."""

    @abstractmethod
    def _measure(self, parameters: Mapping[str, Any], batches: Loader, ctx: Context) -> Mapping[str, float]:
        """Returns the metrics of a model over batches."""


@contextlib.contextmanager
def add_remedies() -> Iterator[None]:
    """Adds a note to an exception that leaves this context, if a remedy is known."""
    try:
        yield
    except Exception as error:
        for remedy in {remedy for fragment, remedy in REMEDIES.items() if fragment in described(error)}:
            error.add_note(remedy)
        raise
