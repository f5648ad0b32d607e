"""The adapter for small PyTorch models of which a simulation trains many at once, by ``torch.func.vmap``.

The clients' weights and data are stacked, so that one operation does a step for all of them. The same code trains the
single client of a real silo.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import torch
from torch.func import functional_call, grad, vmap
from torch.nn import functional

from umbel.frameworks.common.arguments import build, takes_context
from umbel.frameworks.common.model_builder import ModelBuilder
from umbel.frameworks.torch.vmap_convolutions import ChannelsLastMode, to_channels_last
from umbel.sdk.api import Client, Evaluation, Unsupported, Update
from umbel.sdk.context import Context
from umbel.sdk.many import Cohort, Evaluations, Updates
from umbel.sdk.proximal import Proximal
from umbel.sdk.seeding import seed_globals, sequence

Part = tuple[torch.Tensor, torch.Tensor]  # inputs and labels
Loss = Callable[[torch.Tensor, torch.Tensor], torch.Tensor]
Tensors = dict[str, torch.Tensor]

# The positions of the two splits in what ``examples`` returns.
TRAINING = 0
HELD_OUT = 1


def cross_entropy(scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    return functional.cross_entropy(scores, labels, reduction="none")


def federate_many(
    module: Callable[..., torch.nn.Module], examples: Callable[[str], tuple[Part, Part]], loss: Loss = cross_entropy
) -> Client:
    """Makes a client that trains by stochastic gradient descent. A simulation trains many such clients at once.

    The job's ``config`` may set ``epochs`` (default 1), ``batchSize`` (32) and ``learningRate`` (0.1).

    Args:
        module: A function that makes the module. Its buffers must not change in training. If it takes ``ctx``, that
            has only ``config``, ``data`` and ``seed``.
        examples: ``examples(dataset)`` gets the name of a dataset, and returns ``(inputs, labels)`` for training and
            ``(inputs, labels)`` for evaluation.
        loss: ``loss(scores, labels)`` returns one number for each example. The default is the cross-entropy.

    Example:
        ```python
        # many_torch.py
        import torch
        import umbel

        def examples(dataset):
            x = torch.linspace(-1, 1, 32)[:, None]
            labels = (x[:, 0] > 0).long()
            return (x, labels), (x, labels)

        app = umbel.torch.federate_many(lambda: torch.nn.Linear(1, 2), examples)
        ```

        >>> job = umbel.Job("many_torch:app", rounds=5, config={"learningRate": 2.0})
        >>> run = umbel.simulate(job, population=100, cohort=20, dataset="line-{client}", quiet=True)
        >>> int(run.model["weight"].argmax())  # class 1 becomes more likely as x grows
        1
    """
    return TorchMany(module, examples, loss)


@dataclass(frozen=True)
class StackedExamples:
    """The examples of several clients, padded to the same number. ``counts`` has each client's real number."""

    inputs: torch.Tensor
    labels: torch.Tensor
    counts: np.ndarray[Any, np.dtype[np.int64]]

    @classmethod
    def of(cls, splits: Sequence[Part]) -> StackedExamples:
        inputs = torch.nn.utils.rnn.pad_sequence([x for x, _ in splits], batch_first=True)
        labels = torch.nn.utils.rnn.pad_sequence([y for _, y in splits], batch_first=True)
        return cls(inputs, labels, np.array([len(y) for _, y in splits]))


class TorchMany(Client, ModelBuilder):
    """The client that `umbel.torch.federate_many` makes."""

    def __init__(
        self, module: Callable[..., torch.nn.Module], examples: Callable[[str], tuple[Part, Part]], loss: Loss
    ) -> None:
        self._factory = module
        self._examples = examples
        self._loss = loss
        self._module: torch.nn.Module | None = None
        self._module_settings: tuple[Any, ...] = ()

    # ---- one client

    def initial(self, ctx: Context) -> dict[str, Any]:
        seed_globals(ctx.seed, round_=0, silo="")
        module = self._build_module(ctx)
        names = [name for name, _ in module.named_buffers()]
        if names:
            remedy = "use umbel.torch.federate, which trains clients one at a time"
            raise Unsupported(f"the module has the buffer {names[0]!r}, which federate_many cannot train; {remedy}")
        return {name: values.detach().numpy().copy() for name, values in module.named_parameters()}

    def build_model(self, ctx: Context) -> torch.nn.Module:
        return self._build_module(ctx)

    def num_examples(self, ctx: Context) -> int:
        _, labels = self._load_splits(ctx.dataset.name)[HELD_OUT if ctx.role == "Evaluate" else TRAINING]
        return len(labels)

    def fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        stacked = _as_cohort_of_one(parameters)
        training = StackedExamples.of([self._load_splits(ctx.dataset.name)[TRAINING]])
        batches = [*_shuffle_into_batches(training, [ctx.silo], ctx)]
        proximal = Proximal(stacked, ctx)
        always_active = np.ones(1, np.float32)
        self._train(stacked, training, ((batch, always_active) for batch in ctx.steps(batches)), proximal, ctx)
        return Update(parameters)

    def evaluate(self, parameters: dict[str, Any], ctx: Context) -> Evaluation:
        results = self._measure(_as_cohort_of_one(parameters), [self._load_splits(ctx.dataset.name)[HELD_OUT]], ctx)
        return Evaluation(int(results.num_examples[0]), {name: values[0] for name, values in results.metrics.items()})

    def training_loss(self, parameters: dict[str, Any], ctx: Context) -> float:
        results = self._measure(_as_cohort_of_one(parameters), [self._load_splits(ctx.dataset.name)[TRAINING]], ctx)
        return float(results.metrics["loss"][0])

    # ---- many clients

    def num_examples_many(self, ctx: Cohort) -> Any:
        return np.array([len(self._load_splits(name)[TRAINING][1]) for name in ctx.datasets])

    def fit_many(self, parameters: dict[str, Any], ctx: Cohort) -> Updates:
        training = StackedExamples.of([self._load_splits(name)[TRAINING] for name in ctx.datasets])
        proximal = Proximal(parameters, ctx)
        batches = [*_shuffle_into_batches(training, ctx.silos, ctx)]
        # A client with few examples sits out the last steps of an epoch, where its batch is only padding.
        present = [mask.numpy().any(axis=1) for _, mask in batches]
        self._train(parameters, training, ctx.steps(batches, present=present or None), proximal, ctx)
        return Updates(parameters)

    def evaluate_many(self, parameters: dict[str, Any], ctx: Cohort) -> Evaluations:
        return self._measure(parameters, [self._load_splits(name)[HELD_OUT] for name in ctx.datasets], ctx)

    # ---- both

    def _load_splits(self, dataset: str) -> tuple[Part, ...]:
        """Returns the training and the held-out split as tensors. The user may have given NumPy arrays."""
        return tuple((_to_tensor(inputs), _to_tensor(labels)) for inputs, labels in self._examples(dataset))

    def _train(
        self,
        parameters: dict[str, Any],
        data: StackedExamples,
        steps: Iterator[Any],
        proximal: Proximal,
        ctx: Context | Cohort,
    ) -> None:
        """Trains all models in place by SGD. The first dimension of every tensor is the client.

        ``steps`` yields a batch of `_shuffle_into_batches`, and 1 for each client that takes part in the step.
        """
        module = self._shared_module(ctx).train()
        frozen = {name for name, values in module.named_parameters() if not values.requires_grad}
        compute_gradients = vmap(grad(partial(self._mean_loss, module)), randomness="different")
        weights = {name: torch.from_numpy(values) for name, values in parameters.items()}
        learning_rate = float(ctx.config.get("learningRate", 0.1))
        clients = torch.arange(len(data.counts))[:, None]
        for (rows, mask), active in steps:
            step_sizes = learning_rate * active
            inputs = to_channels_last(data.inputs[clients, rows])
            with ChannelsLastMode():
                gradients = compute_gradients(weights, inputs, data.labels[clients, rows], mask)
            for name, values in weights.items():
                if name in frozen:  # torch.func.grad ignores requires_grad
                    continue
                gradient = gradients[name]
                if proximal.active:
                    gradient = gradient + torch.as_tensor(proximal.gradient(name, parameters[name]))
                values -= torch.from_numpy(step_sizes).reshape(-1, *[1] * (values.ndim - 1)) * gradient

    def _mean_loss(
        self,
        module: torch.nn.Module,
        weights: Tensors,
        inputs: torch.Tensor,
        labels: torch.Tensor,
        mask: torch.Tensor,
    ) -> torch.Tensor:
        """Returns one client's mean loss. ``mask`` is 0 for the rows that only pad the batch."""
        losses = self._loss(functional_call(module, weights, (inputs,)), labels)
        return (losses * mask).sum() / mask.sum().clamp(min=1)

    def _measure(self, parameters: Mapping[str, Any], splits: Sequence[Part], ctx: Context | Cohort) -> Evaluations:
        data = StackedExamples.of(splits)
        weights = {name: torch.from_numpy(values) for name, values in parameters.items()}
        module = self._shared_module(ctx).eval()
        with torch.no_grad(), ChannelsLastMode():
            inputs = to_channels_last(data.inputs)
            scores = vmap(lambda client_weights, x: functional_call(module, client_weights, (x,)))(weights, inputs)
            losses = vmap(self._loss)(scores, data.labels)
        mask = np.arange(losses.shape[1]) < data.counts[:, np.newaxis]
        metrics = {"loss": _masked_means(losses, mask)}
        is_classifier = not data.labels.is_floating_point() and scores.ndim == losses.ndim + 1
        if is_classifier:
            metrics["accuracy"] = _masked_means(scores.argmax(dim=-1) == data.labels, mask)
        return Evaluations(data.counts, metrics)

    def _shared_module(self, ctx: Context | Cohort) -> torch.nn.Module:
        """Returns the module, which is called with the weights of each client. Making it leaves the state of torch's
        random generator unchanged."""
        settings = (ctx.config, ctx.data, ctx.seed) if takes_context(self._factory) else ()
        if self._module is None or settings != self._module_settings:
            with torch.random.fork_rng():
                self._module = self._build_module(ctx)
            self._module_settings = settings
        return self._module

    def _build_module(self, ctx: Context | Cohort) -> torch.nn.Module:
        """Calls the factory with a context that names no client.

        One module serves a whole cohort, so the factory learns nothing of a client, not even in a real silo.
        """
        module: torch.nn.Module = build(self._factory, Context(config=ctx.config, seed=ctx.seed, data=ctx.data))
        return module


def _as_cohort_of_one(parameters: Mapping[str, Any]) -> dict[str, Any]:
    """Adds the dimension of clients. The results are views, so training them changes ``parameters``."""
    return {name: values[np.newaxis] for name, values in parameters.items()}


def _to_tensor(column: Any) -> torch.Tensor:
    """NumPy's usual type is float64, and a module's is float32."""
    if isinstance(column, torch.Tensor):
        return column
    tensor = torch.as_tensor(column)
    return tensor.float() if tensor.dtype == torch.float64 else tensor


def _masked_means(values: torch.Tensor, mask: Any) -> Any:
    return np.where(mask, values.numpy(), 0).sum(axis=1) / mask.sum(axis=1).clip(min=1)


def _shuffle_into_batches(
    data: StackedExamples, silos: Sequence[str], ctx: Context | Cohort
) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
    """Yields the row indices and the mask of each batch, both of shape (clients, batch size).

    Clients with 3 and 1 examples and a batch size of 2 get two batches an epoch, with the masks [[1, 1], [1, 0]] and
    [[1, 0], [0, 0]]. The order of a client's examples depends only on the seed, the round and its name.
    """
    batch_size = int(ctx.config.get("batchSize", 32))
    max_count = int(data.counts.max())
    generators = [np.random.default_rng(sequence(ctx.seed, ctx.round, silo)) for silo in silos]
    epochs = float(ctx.config.get("epochs", 1))
    if epochs % 1:
        raise Unsupported(f"spec.app.config.epochs is {epochs:g}; federate_many needs an integer")
    for _ in range(int(epochs)):
        padded_count = -(-max_count // batch_size) * batch_size  # rounded up to whole batches
        rows = np.zeros((len(silos), padded_count), np.int64)
        for client_rows, generator, count in zip(rows, generators, data.counts, strict=True):
            client_rows[:count] = generator.permutation(count)
        mask = (np.arange(padded_count) < data.counts[:, np.newaxis]).astype(np.float32)
        for start in range(0, padded_count, batch_size):
            batch = slice(start, start + batch_size)
            yield torch.from_numpy(rows[:, batch]), torch.from_numpy(mask[:, batch])
