"""The adapter for Lightning, under both of its import names."""

import contextlib
import inspect
from collections.abc import Callable, Mapping
from copy import copy
from typing import Any

import torch

from umbel.frameworks.common.arguments import build
from umbel.frameworks.common.examples import Count, Examples, Loader
from umbel.frameworks.common.pooled_logs import add_up_pooled, capture_pooled_metrics
from umbel.frameworks.common.splits import is_data_module
from umbel.frameworks.inferred.lightning.hook_changes import numbers_put_back
from umbel.frameworks.inferred.transformers.trainer_check import CheckedConfigs, until_round_is_needed
from umbel.frameworks.torch.adapter import Source, TrainerAdapter
from umbel.frameworks.trainer_hooks.lightning import interruptible, keep_sigterm, package_of
from umbel.sdk.api import Client, ReturnError, Unsupported
from umbel.sdk.context import Context, call_of, seed_call
from umbel.sdk.loaders import WholeDataset
from umbel.sdk.reported_metrics import Remark, WithRemarks

LOADER_SUFFIX = "/dataloader_idx_"
ONLY_IN_FIT = (
    "Umbel evaluates the global model outside `fit`, where a Trainer has no optimizers or schedulers; put this line "
    "under `if self.trainer.optimizers:`"
)


def federate(
    module: Source,
    trainer: Any,
    examples: Callable[..., Any],
    *,
    num_examples: Count = None,
    stops_early: bool | None = None,
) -> Client:
    """Makes a client from a LightningModule and its ``Trainer``. The metrics are those that the module logs.

    The trainer's ``max_epochs`` or ``max_steps`` are those of one round. ``current_epoch``, ``global_step`` and the
    learning-rate schedules continue from round to round.

    Args:
        module: A function or class that makes the LightningModule, or the module itself, as for `umbel.torch.federate`.
        trainer: A function that returns the ``Trainer``. It gets ``ctx`` if it takes one argument.
        examples: ``examples(ctx)`` returns this silo's data: a LightningDataModule, or
            ``(training loader, held-out loader)``. The second loader may be None.
        num_examples: ``num_examples(batches)`` counts the examples in the training data or in the held-out data. The
            first count is the silo's weight in the average. By default, Umbel infers it.
        stops_early: Whether the training can end before its planned steps, as with ``break`` or early stopping. If it
            cannot, an update that the deadline has cut short can be scaled up. By default, Umbel infers it.

    Example:
        ```python
        # lightning_client.py
        import lightning
        import torch
        import umbel
        from torch_client import examples  # the example of umbel.torch.federate

        class Line(lightning.LightningModule):
            def __init__(self):
                super().__init__()
                self.layer = torch.nn.Linear(1, 1)

            def training_step(self, batch):
                return torch.nn.functional.mse_loss(self.layer(batch[0]), batch[1])

            def validation_step(self, batch):
                self.log("val_loss", self.training_step(batch))

            def configure_optimizers(self):
                return torch.optim.SGD(self.parameters(), lr=0.1)

        def trainer():
            return lightning.Trainer(max_epochs=2, logger=False, enable_progress_bar=False, enable_model_summary=False)

        app = umbel.lightning.federate(Line, trainer, examples)
        ```

        >>> run = umbel.simulate(umbel.Job("lightning_client:app", rounds=2), quiet=True)
        >>> round(run.model["layer.weight"].item(), 1)
        2.0
    """
    if not callable(trainer):
        raise TypeError("`trainer` must create a Trainer for each round; write `lambda: Trainer(…)`")
    client = LightningAdapter(module, trainer, examples)
    return client.declare(num_examples, stops_early)


class NoOptimizers(list[Any]):
    """An empty list of optimizers or schedulers, whose errors say what to write."""

    def __getitem__(self, index: Any) -> Any:
        if not (self or isinstance(index, slice)):
            raise IndexError(ONLY_IN_FIT)
        return super().__getitem__(index)


class LightningExamples(Examples):
    """A silo's examples, whose data module gets a trainer if it cannot make its loaders without one."""

    def __init__(self, examples: Callable[..., Any], trainer: Callable[..., Any]) -> None:
        super().__init__(examples, applies_hooks=True)
        self._trainer: Callable[[Context], Any] = lambda ctx: build(trainer, ctx)  # deepcopy shares a function

    def _splits(self, returned: Any, ctx: Context) -> Any:
        try:
            return super()._splits(returned, ctx)
        except AttributeError, AssertionError:
            # `splits_of` replaces `setup` once it has run. So the error is from a loader's method, which may have read
            # `self.trainer`.
            is_set_up = is_data_module(returned) and "setup" in vars(returned)
            if not is_set_up:
                raise
        returned.trainer = self._trainer(ctx)
        return super()._splits(returned, ctx)


class LightningAdapter(TrainerAdapter):
    """The client that `umbel.lightning.federate` makes."""

    def __init__(self, module: Source, trainer: Callable[..., Any], examples: Callable[..., Any]) -> None:
        def make_trainer(module: Any, _: Any, ctx: Context) -> Any:
            return _prepare_trainer(build(trainer, ctx), module)

        # There is no `train` or `evaluate` of the user's. In their place, the base class keeps this factory.
        super().__init__(module, make_trainer, make_trainer, examples)
        self._examples = LightningExamples(examples, trainer)
        self._checked = CheckedConfigs()

    def num_examples(self, ctx: Context) -> int:
        """A silo counts when it joins, so an unsuitable trainer is refused before round 1."""
        count = super().num_examples(ctx)
        trains = count and ctx.role == "Train"
        if (
            trains and call_of(ctx).dp_sgd is None and repr(ctx.config) not in self._checked
        ):  # DP-SGD has its own refusal
            self._check_trainer(self._same_context(ctx))
            self._checked.add(repr(ctx.config))
        return count

    def _check_trainer(self, ctx: Context) -> None:
        with until_round_is_needed(ctx):  # the seeding after the factory reads the round too
            self._managed_module(ctx)
        if self._module_slot:
            with until_round_is_needed(ctx):
                self._optimizers(ctx)  # or one that is made with this trainer would count as kept
                self._make_trainer(self._managed_module(ctx).restore(self._client_token), ctx)

    def _make_trainer(self, module: torch.nn.Module, ctx: Context) -> Any:
        return self._train(module, None, ctx)

    def _call_train(self, module: torch.nn.Module, batches: Loader, ctx: Context) -> Any:
        trainer = self._make_trainer(module, ctx)
        data = self._examples.as_returned(ctx)
        seed_call(ctx)  # the script may have called seed_everything
        if is_data_module(data):
            trainer.fit(module, datamodule=data)
        else:
            held_out = self._examples.test(ctx)
            can_validate = _overrides(module, "validation_step") and _accepts_loaders(module.validation_step, held_out)
            val_loaders = None
            if can_validate and self._held_out_count(held_out) > 0:
                val_loaders = _unpack_loaders(held_out) or held_out
            trainer.fit(module, self._examples.train(ctx), val_loaders)
        # Lightning mixes the metrics of training and validation. Only the former belong to an update.
        val_names = {metric.meta.name for metric in trainer.fit_loop.epoch_loop.val_loop._results.result_metrics}
        return {
            name: value
            for name, value in _read_logged_metrics(trainer).items()
            if name not in val_names and not name.startswith(("val_", "val/"))
        }

    def _call_evaluate(self, module: torch.nn.Module, batches: Loader, ctx: Context) -> Mapping[str, float]:
        trainer = self._make_trainer(module, ctx)
        data = self._examples.as_returned(ctx)
        validates = _overrides(module, "validation_step")
        if not (validates or _overrides(module, "test_step")):
            raise Unsupported(
                "the module has no `validation_step`; implement it, or set spec.evaluation.everyRounds to 0"
            )
        step = module.validation_step if validates else module.test_step
        if not _accepts_loaders(step, batches):
            raise Unsupported(f"there are several held-out loaders; add a dataloader_idx argument to `{step.__name__}`")
        loaders = _unpack_loaders(batches)
        if loaders:
            batches = loaders
        if trainer.barebones:
            raise Unsupported("a Trainer with barebones=True logs no metrics; use logger=False instead")
        # `fit` has called the validation hooks already, so counters that they change must not advance a second time.
        repeats_hooks = validates and trainer.limit_val_batches
        notices: set[Remark] = set()
        restore_counters = numbers_put_back(module, notices) if repeats_hooks else contextlib.nullcontext()
        if not trainer.optimizers:
            trainer.optimizers = NoOptimizers()
            trainer.strategy.lr_scheduler_configs = NoOptimizers()
        keep_sigterm(trainer)
        # The metrics count for all held-out examples.
        trainer.limit_val_batches = 1.0
        trainer.limit_test_batches = 1.0
        run_evaluation = trainer.validate if validates else trainer.test
        with (
            interruptible(),
            restore_counters,
            capture_pooled_metrics(module) as pooled,
        ):
            run_evaluation(module, _with_loader(data, batches) if is_data_module(data) else batches, verbose=False)
        logged = _read_logged_metrics(trainer)
        logged = _average_over_loaders(logged, [self._examples.count(loader) for loader in loaders])
        sums, remarks = add_up_pooled(pooled)
        metrics = WithRemarks(logged | sums)
        metrics.remarks = (*sorted(notices), *remarks)
        metrics.may_be_averaged = True
        return metrics

    def _held_out_count(self, batches: Loader) -> int:
        return sum(map(self._examples.count, _unpack_loaders(batches) or [batches]))


def _prepare_trainer(trainer: Any, module: Any) -> Any:
    """Returns the trainer without its default checkpoints. Raises ReturnError if it cannot train a round."""
    package = package_of(module)
    if package is None:
        raise ReturnError(
            f"{type(module).__name__} is not a LightningModule; use umbel.torch.federate for a plain module"
        )
    if not isinstance(trainer, package.Trainer):
        raise ReturnError(f"`trainer` returned {type(trainer).__name__}; return a {package.__name__}.Trainer")
    if trainer.max_epochs is None and trainer.max_steps < 0:
        raise ReturnError("the Trainer has no limit; set max_epochs or max_steps for one round: Trainer(max_epochs=1)")
    if trainer.strategy.launcher is not None and not trainer.strategy.cluster_environment.creates_processes_externally:
        raise ReturnError("the Trainer would start its own processes; set devices=1")
    for callback in list(trainer.checkpoint_callbacks):
        is_builtin = type(callback) is package.callbacks.ModelCheckpoint
        if is_builtin and callback.dirpath is None and callback.monitor is None:
            trainer.callbacks.remove(callback)  # it would leave one more copy of the model in each round
    return trainer


def _unpack_loaders(loaders: Loader) -> list[Loader]:
    """Returns the loaders of a list or a dict of them; none if this is a single loader."""
    if not isinstance(loaders, Mapping | WholeDataset):
        return []
    items = list(loaders.values() if isinstance(loaders, Mapping) else loaders)
    return items if items and hasattr(items[0], "dataset") else []


def _accepts_loaders(step: Callable[..., Any], loaders: Loader) -> bool:
    """Whether Lightning can call a step of the module with these loaders."""
    arguments = inspect.getfullargspec(inspect.unwrap(step))
    return len(_unpack_loaders(loaders)) < 2 or "dataloader_idx" in arguments.args or arguments.varargs is not None


def _average_over_loaders(logged: dict[str, Any], counts: list[int]) -> dict[str, Any]:
    """Replaces the metrics that Lightning logs per loader with their mean over the examples of all loaders.

    Lightning logs ``name/dataloader_idx_0`` and so on. Only a name that every loader has is averaged. With the counts
    30 and 10, the values 1 and 5 give 2.

    Args:
        counts: The number of examples of each loader.
    """
    first_suffix = f"{LOADER_SUFFIX}0"
    metrics = dict(logged)
    for name in [key.removesuffix(first_suffix) for key in logged if key.endswith(first_suffix)]:
        weights = {f"{name}{LOADER_SUFFIX}{index}": count for index, count in enumerate(counts) if count}
        if weights and weights.keys() <= logged.keys():
            mean = sum(float(metrics.pop(key)) * count for key, count in weights.items()) / sum(counts)
            metrics.setdefault(name, mean)
    return metrics


def _with_loader(data: Any, batches: Loader) -> Any:
    """Returns a data module with the same hooks on batches, whose held-out data are these."""
    other = copy(data)
    other.val_dataloader = lambda: batches
    other.test_dataloader = other.val_dataloader
    return other


def _overrides(module: Any, method: str) -> bool:
    return getattr(type(module), method) is not getattr(package_of(module).LightningModule, method)


def _read_logged_metrics(trainer: Any) -> dict[str, Any]:
    """A value that is logged both by step and by epoch has three names; the plain one has the epoch's value."""
    logged = trainer.callback_metrics
    repeated = {f"{name}_{interval}" for name in logged for interval in ("step", "epoch")}
    return {name: value for name, value in logged.items() if name not in repeated}
