"""Makes each call of a torch client at all of its ranks, and checks that they agree."""

import contextlib
import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from statistics import fmean
from typing import TYPE_CHECKING, Any, Literal, Self
from weakref import WeakSet

import numpy as np
import torch
from torch.nn.parallel import DistributedDataParallel
from torch.optim.optimizer import Optimizer, register_optimizer_step_pre_hook

from umbel.frameworks.common.examples import Loader, find_distributed_sampler
from umbel.frameworks.inferred.torch import optimizer_state
from umbel.frameworks.torch.adapter import TorchAdapter
from umbel.frameworks.torch.empty_module import build_without_weights
from umbel.frameworks.torch.parallel.led_client import LedClient
from umbel.frameworks.torch.tensors import as_tensor
from umbel.sdk.api import Evaluation, Unsupported, Update
from umbel.sdk.arrays import as_array
from umbel.sdk.batches import Batches
from umbel.sdk.call import Call
from umbel.sdk.context import Context, call_of, changed, seed_call
from umbel.sdk.gradient_additions import GradientAdditions
from umbel.sdk.loaders import length_of
from umbel.sdk.pooled import Pooled
from umbel.sdk.reported_metrics import NotANumber, as_float
from umbel.sdk.seeding import seed_globals

if TYPE_CHECKING:  # FSDP is slow to import, and most clients have one rank
    from umbel.frameworks.torch.parallel.rank_group import RankGroup

type Parallel = Literal["ddp", "fsdp"] | Callable[[torch.nn.Module, Context], object]

KEPT_OPTIMIZER = (
    "with `parallel`, Umbel cannot store an optimizer from round to round; create a new optimizer in `train`, which "
    "continues with the previous optimizer's state under the strategy DiLoCo"
)
NOT_SPLIT = (
    "Umbel cannot tell how the ranks share the training data; pass DistributedSampler(dataset, ctx.world_size, "
    "ctx.rank) to the loader, or split the data yourself and declare the total for all ranks with federate(…, "
    "num_examples=…)"
)
HELD_OUT_REMEDY = "load all held-out examples on every rank, without a DistributedSampler"


class ParallelClient(TorchAdapter, LedClient):
    """A torch client that trains by DDP or FSDP if its silo has several ranks."""

    _parallel: Parallel
    _group: RankGroup | None = None
    _used_optimizers: WeakSet[Optimizer] | None = None  # in earlier trainings; None until the ranks are prepared

    def declare_parallel(self, parallel: Parallel) -> Self:
        """Takes the argument of `federate`. Raises TypeError."""
        if not callable(parallel) and parallel not in ("ddp", "fsdp"):
            raise TypeError(f'parallel is {parallel!r}; it must be "ddp", "fsdp", or a function of (module, ctx)')
        self._parallel = parallel
        return self

    def num_examples(self, ctx: Context) -> int:
        if ctx.world_size == 1:
            return super().num_examples(ctx)
        with self._on_all_ranks("num_examples", parameters={}, ctx=ctx):
            return super().num_examples(ctx)

    def fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        if ctx.world_size == 1:
            return super().fit(parameters, ctx)
        if call_of(ctx).gradient_additions.after_step is not None:
            raise Unsupported(
                f"{ctx.strategy} reads the whole model after each step; use one rank, or another strategy"
            )
        with self._on_all_ranks("fit", parameters, ctx) as group, self._detect_reused_optimizers() as reused:
            update = super().fit(parameters, ctx)
            metrics_by_rank = group.all_gather(_numeric_metrics(update.metrics, pooled=False))
        if reused and ctx.rank == 0:
            raise Unsupported(KEPT_OPTIMIZER)
        means = {}
        for name in metrics_by_rank[0]:
            means[name] = fmean(metrics[name] for metrics in metrics_by_rank if name in metrics)
        return replace(update, metrics=means)

    def evaluate(self, parameters: dict[str, Any], ctx: Context) -> Evaluation:
        if ctx.world_size == 1:
            return super().evaluate(parameters, ctx)
        with self._on_all_ranks("evaluate", parameters, ctx) as group:
            # An exception in this block would restart all ranks, so a lack of examples is raised only after it.
            has_examples = self._held_out_count(self._examples.test(self._same_context(ctx)))
            result = super().evaluate(parameters, ctx) if has_examples else Evaluation(0, {})
            first, *others = group.all_gather(_numeric_metrics(result.metrics, pooled=True))
        if ctx.rank != 0:
            return result
        # Only rank 0's result is sent, which is right only if every rank has evaluated all examples.
        for name, value in first.items():
            if not np.allclose([other.get(name, value) for other in others], value, rtol=1e-3, equal_nan=True):
                raise Unsupported(f"`evaluate` returned a different {name!r} on each rank; {HELD_OUT_REMEDY}")
        return result if has_examples else super().evaluate(parameters, ctx)  # which raises that there are none

    def training_loss(self, parameters: dict[str, Any], ctx: Context) -> float:
        if ctx.world_size == 1:
            return super().training_loss(parameters, ctx)
        with self._on_all_ranks("training_loss", parameters, ctx) as group:
            return fmean(group.all_gather(super().training_loss(parameters, ctx)))

    # ---- one call at all ranks

    def follow(self, ctx: Context) -> None:
        while (request := self._connect(ctx).broadcast(source=0)) is not None:
            state = {name: as_array(tensor) for name, tensor in request["state"].items()}
            call = Call(gradient_additions=GradientAdditions(*request["terms"]), secret=int(request["secret"]))
            arguments = () if request["method"] == "num_examples" else (request["parameters"],)
            getattr(self, request["method"])(*arguments, changed(ctx, call, state=state, **request["context"]))

    def release(self, ctx: Context) -> None:
        self._connect(ctx).broadcast(None, source=0)

    def _connect(self, ctx: Context) -> RankGroup:
        from umbel.frameworks.torch.parallel.rank_group import RankGroup

        self._group = self._group or RankGroup(ctx)
        return self._group

    @contextlib.contextmanager
    def _on_all_ranks(self, method: str, parameters: Mapping[str, Any], ctx: Context) -> Iterator[RankGroup]:
        """Makes all ranks run the block. Rank 0 broadcasts the call, and the others arrive here through `follow`."""
        if self.out_of_step:
            raise Unsupported("an earlier call failed, so the ranks must be restarted")
        self.out_of_step = True  # stays so if the block raises
        group = self._connect(ctx)
        counter = call_of(ctx).counter
        is_time_up_here = counter.is_time_up
        if ctx.rank == 0:
            group.broadcast(_describe_call(method, parameters, ctx), source=0)
        if self._used_optimizers is None:  # the first call
            seed_globals(ctx.seed, round_=0, silo=ctx.silo)
            self._check_examples(self._same_context(ctx), group)
            self._distribute(self._same_context(ctx), group)
            self._used_optimizers = WeakSet()
        seed_call(ctx)
        # Rank 0 decides when to stop. A rank that made one more step would wait for the others' gradients for ever.
        counter.is_time_up = lambda: bool(group.broadcast_int(is_time_up_here(), source=0))
        try:
            yield group
        finally:
            counter.is_time_up = is_time_up_here
        self.out_of_step = False

    @contextlib.contextmanager
    def _detect_reused_optimizers(self) -> Iterator[set[Optimizer]]:
        """Collects the optimizers that bring a state or a schedule from an earlier training."""
        assert self._used_optimizers is not None, "set by _on_all_ranks"
        used = self._used_optimizers
        earlier = WeakSet(self._used_optimizers)
        reused = set()

        def before_step(optimizer: Optimizer, *_: object) -> None:
            used.add(optimizer)
            # A scheduler leaves "initial_lr" in its optimizer. Plain SGD without one has nothing to lose in a restart.
            if optimizer in earlier and (optimizer.state or "initial_lr" in optimizer.param_groups[0]):
                reused.add(optimizer)

        with register_optimizer_step_pre_hook(before_step):
            yield reused

    # ---- the data and the module

    def _check_examples(self, ctx: Context, group: RankGroup) -> None:
        train = self._examples.train(ctx)
        test = self._examples.test(ctx)
        sampler = find_distributed_sampler(train, ctx.world_size)
        is_split = all(group.all_gather(sampler is not None and sampler.rank == ctx.rank))
        if not (is_split or self._uses_trainer or self._examples.declared_count):  # a trainer splits the data itself
            raise Unsupported(NOT_SPLIT)
        if find_distributed_sampler(test, ctx.world_size) is not None:
            raise Unsupported(f"the held-out data is split among the ranks; {HELD_OUT_REMEDY}")
        for kind, loader in (("training", train), ("held-out", test)):
            lengths = group.all_gather(length_of(loader))
            if len(set(lengths)) > 1:
                raise Unsupported(
                    f"the ranks' {kind} data have the lengths {lengths}; use the same length on every rank"
                )

    def _distribute(self, ctx: Context, group: RankGroup) -> None:
        from umbel.frameworks.torch.parallel import building
        from umbel.frameworks.torch.parallel.distributed_module import DistributedModule

        factory = partial(self._new_module, ctx)
        if ctx.rank != 0:
            module = build_without_weights(factory)
        elif self._module_slot:  # `initial` has built it already
            module = self._module_slot.pop().restore()
        else:
            module = factory()
        if optimizer_state.find(module)[0]:
            raise Unsupported(KEPT_OPTIMIZER)
        module = building.distribute_module(module, partial(self._wrap, ctx=ctx), group)
        self._module_slot.append(DistributedModule(module, group))
        self._keeps_optimizers.add(False)

    def _wrap(self, module: torch.nn.Module, ctx: Context) -> object:
        from umbel.frameworks.torch.parallel.building import shard_blocks

        if callable(self._parallel):
            return self._parallel(module, ctx)
        if self._parallel == "fsdp":
            shard_blocks(module, self._connect(ctx))
            return module
        module.to(ctx.device)
        return module if self._uses_trainer else DistributedDataParallel(module)  # a trainer applies DDP itself

    def _epochs_of(self, loader: Loader, ctx: Context) -> Iterator[Batches[Any]]:
        """Yields the round's epochs, and sets each epoch's number on the distributed sampler.

        A DistributedSampler repeats its order unless it is told the epoch, which ``train`` does not know.
        """
        sampler = find_distributed_sampler(loader, ctx.world_size)
        earlier_epochs = max(0, ctx.round - 1) * math.ceil(self._round_length(ctx)[0])
        for number, epoch in enumerate(super()._epochs_of(loader, ctx), earlier_epochs):
            if sampler is not None:
                sampler.set_epoch(number)
            yield epoch

    def _call_train(self, module: torch.nn.Module, batches: Loader, ctx: Context) -> Any:
        return super()._call_train(module.to(ctx.device) if ctx.world_size == 1 else module, batches, ctx)

    def _call_evaluate(self, module: torch.nn.Module, batches: Loader, ctx: Context) -> Mapping[str, float]:
        return super()._call_evaluate(module.to(ctx.device) if ctx.world_size == 1 else module, batches, ctx)


def _describe_call(method: str, parameters: Mapping[str, Any], ctx: Context) -> dict[str, Any]:
    """Describes a call to the other ranks. Of the model and of the algorithm's additions, it has only the names."""
    additions = call_of(ctx).gradient_additions
    settings = {name: float(value) for name, value in ctx.strategy_parameters.items()}
    names = [None if arrays is None else dict.fromkeys(arrays) for arrays in (additions.anchor, additions.correction)]
    return {
        "method": method,
        "secret": str(call_of(ctx).secret),
        "parameters": dict.fromkeys(parameters),
        "terms": [*names, additions.plain_rate],
        "state": {name: as_tensor(np.array(array)) for name, array in ctx.state.items()},
        "context": {
            "round": ctx.round,
            "rounds": ctx.rounds,
            "strategy": ctx.strategy,
            "strategy_parameters": settings,
        },
    }


def _numeric_metrics(metrics: Any, pooled: bool) -> dict[str, float]:
    """Returns the metrics that are numbers.

    Args:
        pooled: Whether to include pooled metrics such as the AUC, which have no meaningful mean.
    """
    numbers = {}
    for name, value in metrics.items() if isinstance(metrics, Mapping) else [("result", metrics)]:
        with contextlib.suppress(NotANumber):
            if pooled or not isinstance(value, Pooled):
                numbers[str(name)] = float(as_float(value))
    return numbers
