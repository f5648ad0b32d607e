"""The adapter for small PyTorch models of which a simulation trains many at once, by ``torch.func.vmap``.

The clients' weights and data are stacked, so that one operation does a step for all of them. The same code trains the
single client of a real silo. On a GPU, the weights go there before the first step, and come back after the last.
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
from umbel.frameworks.torch.device_memory import count_saved_bytes
from umbel.frameworks.torch.many_placement import ON_CPU, CohortDevice, divide_on_cpu, measure_room, try_device
from umbel.sdk.api import Client, Evaluation, Unsupported, Update
from umbel.sdk.context import Context, call_of
from umbel.sdk.device import device
from umbel.sdk.many import Cohort, Evaluations, Updates
from umbel.sdk.proximal import Proximal
from umbel.sdk.seeding import seed_globals, sequence

Part = tuple[torch.Tensor, torch.Tensor]  # inputs and labels
Loss = Callable[[torch.Tensor, torch.Tensor], torch.Tensor]
Tensors = dict[str, torch.Tensor]

# The positions of the two splits in what ``examples`` returns.
TRAINING = 0
HELD_OUT = 1
WEIGHT_COPIES = 5  # in training: the weights, their gradient, a step, and two for a strategy's term


def cross_entropy(scores: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    return functional.cross_entropy(scores, labels, reduction="none")


def federate_many(
    module: Callable[..., torch.nn.Module], examples: Callable[[str], tuple[Part, Part]], loss: Loss = cross_entropy
) -> Client:
    """Makes a client that trains by stochastic gradient descent. A simulation trains many such clients at once.

    The job's ``config`` may set ``epochs`` (default 1), ``batchSize`` (32) and ``learningRate`` (0.1). The client
    computes on ``ctx.device``, or on the CPU if the module or the loss fails there.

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

    @property
    def client_bytes(self) -> int:
        return int(self.inputs[0].nbytes + self.labels[0].nbytes)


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
        self._placement: CohortDevice | None = None  # of that module

    # ---- one client

    def initial(self, ctx: Context) -> dict[str, Any]:
        seed_globals(ctx.seed, round_=0, silo="")
        module = self._build_module(ctx)
        names = [name for name, _ in module.named_buffers()]
        if names:
            remedy = "use umbel.torch.federate, which trains clients one at a time"
            raise Unsupported(f"the module has the buffer {names[0]!r}, which federate_many cannot train; {remedy}")
        return {name: values.detach().cpu().numpy().copy() for name, values in module.named_parameters()}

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

    def measure_gpu_room(self) -> int:
        try:
            return int(measure_room(torch.device(device(local_rank=0))) or 0) // WEIGHT_COPIES
        except RuntimeError:  # CUDA cannot start, which the trial of the device reports
            return 0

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
        rows = int(ctx.config.get("batchSize", 32))
        placement, parts = self._place(parameters, data, ctx, weight_copies=WEIGHT_COPIES, rows=rows)
        if _is_watched(ctx):
            placement, parts = ON_CPU, [slice(None)]
        module = self._shared_module(ctx).train()
        trained = [name for name, values in module.named_parameters() if values.requires_grad]  # grad ignores the flag
        compute_gradients = vmap(grad(partial(self._mean_loss, module)), randomness="different")
        learning_rate = float(ctx.config.get("learningRate", 0.1))
        repeatable_steps = steps if len(parts) == 1 else [*steps]
        send = partial(torch.Tensor.to, device=placement.device)
        for part in parts:
            on_host = {name: torch.from_numpy(values[part]) for name, values in parameters.items()}
            weights = {name: send(values) for name, values in on_host.items()}
            inputs, labels = send(data.inputs[part]), send(data.labels[part])
            compute_term = _prepare_term(proximal, parameters, {name: weights[name] for name in trained}, part)
            clients = torch.arange(len(inputs), device=placement.device)[:, None]
            for (indices, mask), active in repeatable_steps:
                step_sizes = send(torch.from_numpy(learning_rate * active[part]))
                chosen = (clients, send(indices[part]))
                batch = (placement.arrange(inputs[chosen]), labels[chosen], send(mask[part]))
                with placement.computing():
                    gradients = compute_gradients(weights, *batch)
                for name in trained:
                    gradient = gradients[name] + compute_term(name) if proximal.active else gradients[name]
                    weights[name] -= step_sizes.reshape(-1, *[1] * (gradient.ndim - 1)) * gradient
            for name in trained:
                if weights[name] is not on_host[name]:
                    on_host[name].copy_(weights[name])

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
        placement, parts = self._place(parameters, data, ctx, weight_copies=1, rows=data.inputs.shape[1])
        module = self._shared_module(ctx).eval()
        send = partial(torch.Tensor.to, device=placement.device)
        by_part = []
        for part in parts:
            weights = {name: send(torch.from_numpy(values[part])) for name, values in parameters.items()}
            by_part.append(self._score(module, weights, (send(data.inputs[part]), send(data.labels[part])), placement))
        by_example = {name: torch.cat([scored[name] for scored in by_part]).cpu() for name in by_part[0]}
        mask = np.arange(by_example["loss"].shape[1]) < data.counts[:, np.newaxis]
        return Evaluations(data.counts, {name: _masked_means(values, mask) for name, values in by_example.items()})

    def _score(self, module: torch.nn.Module, weights: Tensors, examples: Part, placement: CohortDevice) -> Tensors:
        """Returns each metric for each client and example."""
        inputs, labels = examples
        with torch.no_grad(), placement.computing():
            scores = vmap(lambda own, x: functional_call(module, own, (x,)))(weights, placement.arrange(inputs))
            losses = vmap(self._loss)(scores, labels)
        is_classifier = not labels.is_floating_point() and scores.ndim == losses.ndim + 1
        return {"loss": losses} | ({"accuracy": scores.argmax(dim=-1) == labels} if is_classifier else {})

    def _place(
        self,
        parameters: Mapping[str, Any],
        data: StackedExamples,
        ctx: Context | Cohort,
        *,
        weight_copies: int,
        rows: int,
    ) -> tuple[CohortDevice, list[slice]]:
        """Returns where to compute, and which clients at a time. A client that is too large for the GPU gets the CPU.

        Args:
            rows: How many of a client's examples are computed at a time.
        """
        module = self._shared_module(ctx)
        if not data.inputs.shape[1]:
            return ON_CPU, [slice(None)]
        if self._placement is None:
            name = ctx.device if isinstance(ctx, Context) else device(local_rank=0)
            self._placement = try_device(torch.device(name), partial(self._run_trial, module, data))
        model_bytes = sum(values[:1].nbytes for values in parameters.values())
        client_bytes = data.client_bytes + weight_copies * model_bytes
        parts = self._placement.divide(len(data.counts), client_bytes=client_bytes, rows=rows)
        return (self._placement, parts) if parts else (ON_CPU, divide_on_cpu(len(data.counts), model_bytes))

    def _run_trial(self, module: torch.nn.Module, data: StackedExamples, placement: CohortDevice) -> int:
        """Trains and evaluates on copies of one example, and returns the bytes that an example needs in training."""
        weights = {name: values.detach().to(placement.device) for name, values in module.named_parameters()}

        def make_batch(rows: int) -> list[torch.Tensor]:
            columns = [column[0, [0] * rows] for column in (data.inputs, data.labels)]
            return [column.to(placement.device) for column in (*columns, torch.ones(rows))]

        stacked = {name: values[None] for name, values in weights.items()}
        inputs, labels, mask = (column[None] for column in make_batch(2))
        self._score(module.eval(), stacked, (inputs, labels), placement)
        compute_loss = partial(self._mean_loss, module.train())
        vmap(grad(compute_loss), randomness="different")(stacked, inputs, labels, mask)
        leaves = {name: values.requires_grad_() for name, values in weights.items()}
        two, four = (count_saved_bytes(partial(compute_loss, leaves, *make_batch(rows))) for rows in (2, 4))
        return (four - two) // 2

    def _shared_module(self, ctx: Context | Cohort) -> torch.nn.Module:
        """Returns the module, which is called with the weights of each client. Making it leaves the state of torch's
        random generator unchanged."""
        settings = (ctx.config, ctx.data, ctx.seed) if takes_context(self._factory) else ()
        if self._module is None or settings != self._module_settings:
            with torch.random.fork_rng():
                self._module = self._build_module(ctx)
            self._module_settings = settings
            self._placement = None
        return self._module

    def _build_module(self, ctx: Context | Cohort) -> torch.nn.Module:
        """Calls the factory with a context that names no client.

        One module serves a whole cohort, so the factory learns nothing of a client, not even in a real silo.
        """
        module: torch.nn.Module = build(self._factory, Context(config=ctx.config, seed=ctx.seed, data=ctx.data))
        return module


def _is_watched(ctx: Context | Cohort) -> bool:
    """Whether the strategy reads or writes the weights on the host after each step, as APFL does."""
    watch = call_of(ctx).counter.after_step if isinstance(ctx, Context) else ctx._after_step  # noqa: SLF001
    return watch is not None


def _prepare_term(
    proximal: Proximal, parameters: Mapping[str, Any], weights: Tensors, part: slice
) -> Callable[[str], torch.Tensor]:
    """Returns a function that computes the strategy's addition to a gradient, for the current ``weights``.

    On a GPU, the host computes only the term at the first weights w₀. Later terms differ from it by μ·(w − w₀).
    """

    def compute_on_host(name: str) -> torch.Tensor:
        term = torch.as_tensor(proximal.gradient(name, parameters[name]))
        return term.expand(parameters[name].shape)[part]

    if not proximal.active or all(values.is_cpu for values in weights.values()):
        return compute_on_host
    first_terms = {name: compute_on_host(name) for name in weights}
    first_terms = {name: term.to(weights[name].device) for name, term in first_terms.items() if term.any()}
    # A NaN shows whether the term depends on a tensor's value. It does not for one that the anchor lacks.
    starts = {name: w.clone() for name, w in weights.items() if np.isnan(proximal.gradient(name, np.nan)).any()}

    def compute_on_gpu(name: str) -> torch.Tensor:
        return first_terms.get(name, 0.0) + (proximal.mu * (weights[name] - starts[name]) if name in starts else 0.0)

    return compute_on_gpu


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
        raise Unsupported(f"is {epochs:g}; federate_many needs an integer", field="spec.app.config.epochs")
    for _ in range(int(epochs)):
        padded_count = -(-max_count // batch_size) * batch_size  # rounded up to whole batches
        rows = np.zeros((len(silos), padded_count), np.int64)
        for client_rows, generator, count in zip(rows, generators, data.counts, strict=True):
            client_rows[:count] = generator.permutation(count)
        mask = (np.arange(padded_count) < data.counts[:, np.newaxis]).astype(np.float32)
        for start in range(0, padded_count, batch_size):
            batch = slice(start, start + batch_size)
            yield torch.from_numpy(rows[:, batch]), torch.from_numpy(mask[:, batch])
