"""Makes a round of each epoch of Lightning's `Trainer`, or of each ``val_check_interval`` of its batches.

A callback has no public way to end an epoch so that its validation and its schedulers follow, or to resume at an
epoch's start or at a certain batch, or to validate before the first epoch. These use ``trainer.fit_loop``, and the
tests of deadlines, restarts and the initial model fail if that changes.
"""

import contextlib
import importlib
import inspect
import math
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import torch

from umbel.frameworks.common.pooled_logs import capture_pooled_metrics
from umbel.script.checkpoint import default_generator_states, restore_default_generators
from umbel.script.errors import ScriptError
from umbel.script.torch_weights import TorchWeights
from umbel.script.trainers.lightning_ending import (
    keep_best_scores,
    list_best_paths,
    watch_evaluated_modules,
    watch_validate,
)
from umbel.script.trainers.run import UNEQUAL_ROUNDS, TrainerRun
from umbel.sdk.loaders import length_of

AVERAGING = ("StochasticWeightAveraging", "WeightAveraging")  # these callbacks replace the weights at the end
STATISTICS = "track_running_stats"  # which Lightning turns off in a frozen BatchNorm
INSIDE_EPOCH = "umbel_inside_epoch"  # a key in Lightning's checkpoint
OTHER_INTERVAL = (
    "val_check_interval would validate the silo's own model if it is a fraction or a time; set it to a number of "
    "batches, which becomes the length of a round"
)
INSIDE_STEP = (
    "val_check_interval would end a round between two optimizer steps; make it a multiple of accumulate_grad_batches, "
    "and with check_val_every_n_epoch=None also the number of batches in an epoch"
)
SAME_ROWS = (
    "with limit_train_batches, every round reads only the first batches, which are the same ones unless the data is "
    "reshuffled; for short rounds over all rows, set val_check_interval instead"
)


def run_training(
    run: TrainerRun, trainer: Any, package: str, fit: Callable[..., Any], *args: Any, **kwargs: Any
) -> None:
    call = inspect.signature(fit).bind(*args, **kwargs)
    interval = getattr(trainer, "val_check_interval", None)  # Lightning keeps a time elsewhere
    # An int is a number of batches, and a float a fraction of an epoch. The default is 1.0.
    if not isinstance(interval, int) and interval != 1:
        raise ScriptError(OTHER_INTERVAL)
    has_intervals = isinstance(interval, int)
    if has_intervals and trainer.val_check_interval % trainer.accumulate_grad_batches:
        raise ScriptError(INSIDE_STEP)
    if has_intervals and trainer.max_steps < 0 and isinstance(trainer.limit_train_batches, float):
        run.remark("unequal rounds", UNEQUAL_ROUNDS)
    if has_intervals and run.reads_sample:
        # Lightning refuses an interval that is longer than the data. No batch of the sample is trained on anyway.
        trainer.val_check_interval = 1
    lightning = importlib.import_module("lightning.pytorch" if package == "lightning" else package)
    strategies = lightning.strategies
    is_supported = isinstance(trainer.strategy, strategies.DDPStrategy) or trainer.world_size == 1
    if not is_supported or isinstance(trainer.strategy, strategies.DeepSpeedStrategy):
        raise ScriptError(f"`attach` does not work with {type(trainer.strategy).__name__}; set strategy='ddp'")
    run.check_ranks(trainer.world_size, "set devices to LOCAL_WORLD_SIZE, and num_nodes to WORLD_SIZE // devices")
    for name in AVERAGING:
        if any(isinstance(callback, getattr(lightning.callbacks, name, ())) for callback in trainer.callbacks):
            run.closes_by = name
    rounds = LightningIntervals if has_intervals and not run.reads_sample else LightningEpochs
    hooks = LightningTests if run.is_test_silo else rounds
    # Lightning has two packages, whose classes do not mix. So the base class is known only now.
    base = lightning.Callback
    callback = type("UmbelRounds", (hooks, base), {})(run)
    callback.interval = interval if has_intervals else None
    trainer.callbacks.insert(0, callback)
    reloader = type("UmbelReloader", (CheckpointReloader, base), {})(run)
    trainer.callbacks.append(reloader)
    run.best.list_paths = partial(list_best_paths, trainer)
    try:
        if run.is_test_silo:
            _evaluate_each_model(run, trainer, call.arguments)
            watch_evaluated_modules(run, lightning.Trainer)
        else:
            if run.resumed:
                call.arguments.update(ckpt_path=run.resumed, weights_only=False)
            fit(*call.args, **call.kwargs)
            watch_evaluated_modules(run, lightning.Trainer)
            watch_validate(run, trainer, call.arguments, type("UmbelFinal", (LightningFinalValidation, base), {})(run))
    finally:
        trainer.callbacks.remove(callback)
        trainer.callbacks.remove(reloader)


def _count_rounds(trainer: Any, interval: int | None) -> int | None:
    """Returns `LoopReached.rounds`, given the batches of a round if that is no epoch."""
    has_max_epochs = trainer.max_epochs >= 0  # once `fit` has begun, it is not None
    if trainer.max_steps >= 0:
        if interval and trainer.check_val_every_n_epoch is None:
            return int(-(-trainer.max_steps * trainer.accumulate_grad_batches // interval))
        return 0
    if not has_max_epochs:
        return None
    return 0 if interval else int(trainer.max_epochs)


def _evaluate_each_model(run: TrainerRun, trainer: Any, arguments: dict[str, Any]) -> None:
    """Validates each of the job's models. This replaces `fit` in a test silo.

    Args:
        arguments: The arguments of `fit`.
    """
    train_data = arguments.get("train_dataloaders")  # `fit` also takes a datamodule in this position
    datamodule = train_data if hasattr(train_data, "val_dataloader") else arguments.get("datamodule")
    while True:
        trainer.validate(arguments["model"], arguments.get("val_dataloaders"), datamodule=datamodule, verbose=False)
        if not (run.started and run.next_test()):
            return


def _get_single_loader(loaders: Any) -> Any:
    """Returns the one DataLoader; None for several, or for another iterable, whose examples cannot be counted."""
    return loaders if isinstance(loaders, torch.utils.data.DataLoader) else None


def _repeats_first_batches(trainer: Any) -> bool:
    """Whether limit_train_batches cuts off a loader that may have the same order in each epoch."""
    loader = _get_single_loader(trainer.train_dataloader)
    if loader is None or trainer.overfit_batches or trainer.num_training_batches >= (length_of(loader) or math.inf):
        return False
    is_stream = isinstance(loader.dataset, torch.utils.data.IterableDataset)
    return is_stream or isinstance(loader.sampler, torch.utils.data.SequentialSampler)


def _end_resuming(trainer: Any) -> None:
    """Clears the loops' flags of a restart. With them, Lightning would leave out steps of schedulers in this epoch."""
    for loop in (trainer.fit_loop, trainer.fit_loop.epoch_loop, trainer.fit_loop.epoch_loop.val_loop):
        loop.on_iteration_done()


def _save(trainer: Any, path: Path) -> None:
    original_io = trainer.strategy.checkpoint_io
    trainer.strategy.checkpoint_io = DirectCheckpointIO()
    try:
        trainer.save_checkpoint(path, weights_only=False)
    finally:
        trainer.strategy.checkpoint_io = original_io


class DirectCheckpointIO:
    """Writes a checkpoint tensor by tensor. Lightning's own plugin first makes the whole file in memory."""

    def save_checkpoint(self, checkpoint: dict[str, Any], path: Path, storage_options: Any = None) -> None:
        torch.save(checkpoint, path)


class Trainable:  # checkpoints store this name; see `KeptObjects`
    """Which layers are trained. Lightning's checkpoint lacks that, so a restart would freeze a fine-tuned backbone."""

    def __init__(self, module: torch.nn.Module) -> None:
        self._flags: list[tuple[object, str]] = [(weight, "requires_grad") for weight in module.parameters()]
        self._flags += [(part, STATISTICS) for part in module.modules() if hasattr(part, STATISTICS)]

    def state_dict(self) -> list[bool]:
        return [getattr(holder, name) for holder, name in self._flags]

    def load_state_dict(self, state: list[bool]) -> None:
        for (holder, name), value in zip(self._flags, state, strict=True):
            setattr(holder, name, value)


class CheckpointReloader:
    """Loads the checkpoint of a restart again, if Lightning has forgotten it. It is the last of the callbacks.

    Lightning does so when a `BatchSizeFinder` or `LearningRateFinder` restores a checkpoint of its own. The training
    would then begin at its first epoch again.
    """

    def __init__(self, run: TrainerRun) -> None:
        self._run = run

    def on_load_checkpoint(self, trainer: Any, module: Any, checkpoint: dict[str, Any]) -> None:
        if self._run.resumed:
            keep_best_scores(trainer, checkpoint, self._run.best.files.relocate)

    def on_fit_start(self, trainer: Any, module: Any) -> None:
        resumed = self._run.resumed
        if resumed and str(trainer.ckpt_path) != str(resumed):
            # Lightning has no public way to do this. The tests of the two finders fail if this one changes.
            trainer._checkpoint_connector._restore_modules_and_callbacks(resumed, weights_only=False)


class LightningValidations:
    """The hooks for a validation, which all our callbacks share."""

    def __init__(self, run: TrainerRun) -> None:
        self._run = run
        self._capture = contextlib.ExitStack()
        self._pooled: dict[str, list[float]] = {}  # the results of `umbel.metrics` that this validation has logged

    def on_validation_epoch_start(self, trainer: Any, module: Any) -> None:
        if not trainer.sanity_checking:
            self._capture.close()
            callbacks = [callback for callback in trainer.callbacks if getattr(callback, "log", None) == module.log]
            self._pooled = self._capture.enter_context(capture_pooled_metrics(module, *callbacks))

    def teardown(self, trainer: Any, module: Any, stage: str) -> None:
        self._capture.close()

    def _count_held_out(self, trainer: Any) -> int:
        # The float 1.0 means all batches, and the int 1 a single one.
        uses_all_batches = isinstance(trainer.limit_val_batches, float) and trainer.limit_val_batches == 1
        loader = _get_single_loader(trainer.val_dataloaders) if uses_all_batches else None
        return self._run.count_examples("held_out", loader)

    def _collect_metrics(self, trainer: Any) -> dict[str, Any]:
        self._capture.close()
        logged: dict[str, Any] = trainer.callback_metrics
        pooled = {key: self._pooled[key] for key in self._run.metrics.find_names(logged) if key in self._pooled}
        # Without ``sync_dist``, each rank has logged the mean of its own part.
        sampler = getattr(trainer.val_dataloaders, "sampler", None)
        if isinstance(sampler, torch.utils.data.DistributedSampler):
            logged = self._run.metrics.average_over_ranks(logged)
            pooled = self._run.metrics.gather_pooled(pooled, rank_examples=len(sampler))
        return logged | self._run.metrics.merge_pooled(pooled)

    def _pool_metrics(self, trainer: Any) -> dict[str, float]:
        return self._run.pool_metrics(self._count_held_out(trainer), self._collect_metrics(trainer))

    def on_validation_batch_start(self, trainer: Any, module: Any, batch: Any, index: int, *_: Any, **__: Any) -> None:
        if index == 0:
            self._run.check_validated_weights()


class LightningFinalValidation(LightningValidations):
    """The callback of a `validate` that follows `fit`. It leaves the logged values as they are."""

    _has_global_weights = False  # the call may have loaded a checkpoint, or a callback may have swapped in its average

    def on_validation_batch_start(self, trainer: Any, module: Any, batch: Any, index: int, *_: Any, **__: Any) -> None:
        if index == 0:
            self._has_global_weights = self._run.has_global_weights()

    def on_validation_end(self, trainer: Any, module: Any) -> None:
        if self._has_global_weights:
            self._run.final_validation.report(partial(self._count_held_out, trainer), self._collect_metrics(trainer))


class LightningTests(LightningValidations):
    """The callback in a test silo, which calls `validate` for each model."""

    def on_validation_start(self, trainer: Any, module: Any) -> None:
        if not self._run.started:
            self._run.start(TorchWeights(module, send_frozen=self._run.send_frozen), self._count_held_out(trainer))
        self._run.begin_test()

    def on_validation_end(self, trainer: Any, module: Any) -> None:
        self._pool_metrics(trainer)


class LightningRounds(LightningValidations):
    """The first of the trainer's callbacks, so that the others see the global model and the pooled metrics."""

    interval: int | None = None  # val_check_interval as the script has set it, if it is a number of batches

    def on_train_start(self, trainer: Any, module: Any) -> None:
        monitoring = [*trainer.early_stopping_callbacks, *trainer.checkpoint_callbacks]
        monitoring += [config for config in trainer.lr_scheduler_configs if config.reduce_on_plateau]
        # A callback that monitors nothing, the step or the epoch does not decide by the silo's data.
        monitored = {getattr(owner, "monitor", None) or "step" for owner in monitoring} - {"step", "epoch"}
        if trainer.val_dataloaders is not None:
            self._count_held_out(trainer)  # if it cannot be counted, say so now
        examples = self._run.count_examples("examples", _get_single_loader(trainer.train_dataloader))
        weights = TorchWeights(module, send_frozen=self._run.send_frozen)
        weights.check_optimizers(trainer.optimizers)
        self._run.planned_rounds = _count_rounds(trainer, self.interval)
        self._run.start(weights, examples, sorted(monitored), keep=[Trainable(module)])
        if _repeats_first_batches(trainer):
            self._run.remark("same rows", SAME_ROWS)

    def _validate_initial_model(self, trainer: Any) -> None:
        """Validates the initial model, if the job asks for that.

        `Trainer.validate` would miss the held-out data that a module sets up only for the stage "fit".
        """
        if trainer.enable_validation and self._run.begin_initial_validation():
            trainer.validating = True
            trainer.fit_loop.epoch_loop.val_loop.run()

    def on_train_batch_end(self, trainer: Any, module: Any, outputs: Any, batch: Any, index: int) -> None:
        if isinstance(outputs, dict) and outputs.get("loss") is not None:
            self._run.training_loss.add(outputs["loss"], trainer.accumulate_grad_batches)

    def on_validation_start(self, trainer: Any, module: Any) -> None:
        self._run.end_round()

    def on_validation_end(self, trainer: Any, module: Any) -> None:
        if not trainer.sanity_checking:
            logged = trainer.callback_metrics
            for key, value in self._pool_metrics(trainer).items():
                logged[key].fill_(value)  # in place, since Lightning fills the dict again whenever it is read


class LightningEpochs(LightningRounds):
    """Each epoch is a round, which ends early at its deadline."""

    def on_train_epoch_start(self, trainer: Any, module: Any) -> None:
        self._validate_initial_model(trainer)
        if self._run.resumed:  # Lightning takes the epoch before the checkpoint for unfinished
            _end_resuming(trainer)
        self._original_val_check_batch = trainer.val_check_batch
        batches = trainer.num_training_batches
        steps = batches if math.isinf(batches) else math.ceil(batches / trainer.accumulate_grad_batches)
        if trainer.max_steps >= 0 and module.automatic_optimization:
            steps = min(steps, trainer.max_steps - trainer.global_step)
        self._run.begin_round(0 if math.isinf(steps) else steps, partial(_save, trainer))

    def on_train_batch_end(self, trainer: Any, module: Any, outputs: Any, batch: Any, index: int) -> None:
        super().on_train_batch_end(trainer, module, outputs, batch, index)
        is_last = trainer.is_last_batch or index + 1 == trainer.num_training_batches
        optimizer_has_stepped = is_last or (index + 1) % trainer.accumulate_grad_batches == 0
        if optimizer_has_stepped and self._run.step() and not is_last:
            # The round was committed at its deadline. Make this the epoch's last batch, with a validation after it.
            # Lightning has already passed the point at which a last batch steps the epoch's schedulers.
            loop = trainer.fit_loop.epoch_loop
            loop.batch_progress.is_last_batch = True
            trainer.val_check_batch = index + 1
            loop.update_lr_schedulers("epoch", update_plateau_schedulers=False)

    def on_train_epoch_end(self, trainer: Any, module: Any) -> None:
        self._run.end_round()
        trainer.val_check_batch = self._original_val_check_batch
        trainer.should_stop = trainer.should_stop or self._run.is_over


class LightningIntervals(LightningRounds):
    """A round ends wherever ``val_check_interval`` has Lightning validate, so it may begin inside an epoch.

    It does not end early at a deadline, because Lightning cannot leave out batches inside an epoch.
    """

    _interval_has_ended = False  # the last batch was the end of an interval
    _epoch_generators: Any = (
        None  # the random generators' states at the epoch's start, from which its order of rows follows
    )
    _saves_inside_epoch = False  # the checkpoint that is being written is ours, and from the middle of an epoch
    _loaded: dict[str, Any] | None = None  # what such a checkpoint had besides Lightning's own

    def on_save_checkpoint(self, trainer: Any, module: Any, checkpoint: dict[str, Any]) -> None:
        if self._saves_inside_epoch:
            checkpoint[INSIDE_EPOCH] = {"generators": self._epoch_generators, "metrics": dict(trainer.callback_metrics)}
            # A loader with a state of its own is one batch ahead, so it is read again like any other.
            checkpoint["loops"]["fit_loop"]["state_dict"].pop("combined_loader", None)

    def on_load_checkpoint(self, trainer: Any, module: Any, checkpoint: dict[str, Any]) -> None:
        self._loaded = checkpoint.get(INSIDE_EPOCH)

    def on_train_start(self, trainer: Any, module: Any) -> None:
        spans_epochs = trainer.check_val_every_n_epoch is None and math.isfinite(trainer.num_training_batches)
        if spans_epochs and trainer.num_training_batches % trainer.accumulate_grad_batches:
            raise ScriptError(INSIDE_STEP)
        super().on_train_start(trainer, module)
        if self._loaded:
            self._epoch_generators = self._loaded["generators"]
            trainer.callback_metrics.update(self._loaded["metrics"])  # a plateau schedule reads them at the epoch's end
            self._return_to_batch(trainer)

    def _return_to_batch(self, trainer: Any) -> None:
        """Reads the epoch up to the checkpoint. Lightning's own resume would train on its first rows again."""
        progress = trainer.fit_loop.epoch_loop.batch_progress
        progress.total.ready = progress.total.completed  # the checkpoint is from the start of a batch
        progress.is_last_batch = False
        batches = trainer.fit_loop._data_fetcher
        # The epoch's order of rows follows from the samplers' epoch, and from the generators' states at its start.
        for loader in batches.combined_loader.flattened:
            for holder in (loader, getattr(loader, "batch_sampler", None)):
                sampler: Any = getattr(holder, "sampler", None)
                if hasattr(sampler, "set_epoch"):
                    sampler.set_epoch(trainer.current_epoch)
        restore_default_generators(self._epoch_generators)
        if trainer.current_epoch > 0:  # the first epoch has its iterator from before the sanity check
            iter(batches)
        for _ in range(progress.current.completed):
            next(batches)
        batches.fetched -= progress.current.completed  # Lightning is about to add them

    def on_train_epoch_start(self, trainer: Any, module: Any) -> None:
        self._validate_initial_model(trainer)
        if not self._run.has_open_round:
            self._begin_round(trainer)
        self._epoch_generators = default_generator_states()

    def on_train_batch_start(self, trainer: Any, module: Any, batch: Any, index: int) -> None:
        if self._interval_has_ended:  # no validation has ended the round
            self._run.end_round()
        if not self._run.has_open_round:
            self._saves_inside_epoch = True
            self._begin_round(trainer)
            self._saves_inside_epoch = False

    def _begin_round(self, trainer: Any) -> None:
        if self._run.resumed:
            _end_resuming(trainer)
        self._interval_has_ended = False
        self._run.begin_round(0, partial(_save, trainer))

    def on_train_batch_end(self, trainer: Any, module: Any, outputs: Any, batch: Any, index: int) -> None:
        super().on_train_batch_end(trainer, module, outputs, batch, index)
        # With check_val_every_n_epoch=None, Lightning counts the interval across epochs.
        position = trainer.fit_loop.total_batch_idx if trainer.check_val_every_n_epoch is None else index
        self._interval_has_ended = (position + 1) % trainer.val_check_interval == 0
        must_stop = self._run.is_capped or (self._interval_has_ended and self._run.is_over)
        trainer.should_stop = trainer.should_stop or must_stop

    def on_train_epoch_end(self, trainer: Any, module: Any) -> None:
        """Ends the round, unless the batches after the epoch's last validation can go into a next one."""
        # A negative maximum means that there is none.
        is_last = 0 <= trainer.max_steps <= trainer.global_step or 0 <= trainer.max_epochs <= trainer.current_epoch + 1
        # A stream may be shorter than the interval, which then never ends.
        is_short = trainer.fit_loop.batch_idx + 1 < trainer.val_check_interval and trainer.check_val_every_n_epoch
        if self._interval_has_ended or is_last or is_short or trainer.should_stop:
            self._run.end_round()
