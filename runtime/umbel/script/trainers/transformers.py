"""Makes a round of each epoch of Hugging Face's `Trainer`, or of a number of its steps.

The checkpoint comes from the private ``_save_checkpoint``, and the test of restarts fails if that changes. The public
``control.should_save`` would change which of the script's own checkpoints is the best one, and which are deleted.
"""

import copy
import functools
import inspect
import math
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from transformers.trainer_callback import TrainerCallback, TrainerState
from transformers.trainer_utils import TrainOutput

from umbel.common.contracts import failure_codes
from umbel.frameworks.common.model_builder import processor_of
from umbel.script.errors import ScriptError
from umbel.script.torch_weights import TorchWeights
from umbel.script.trainers.run import UNEQUAL_ROUNDS, TrainerRun
from umbel.script.trainers.transformers_evaluation import TrainerEvaluation
from umbel.script.trainers.trl_recipes import check_reference, check_settings, count_rows, prepare_quantized
from umbel.sdk.api import WrongResult
from umbel.sdk.loaders import length_of

NO_VALIDATION = (
    "the Trainer does not evaluate while it trains, so only a later call of `evaluate` gives metrics; to get metrics "
    "every round, set eval_strategy='epoch', which needs an eval_dataset"
)


def run_training(
    run: TrainerRun,
    trainer: Any,
    package: str,
    train: Callable[..., Any],
    resume_from_checkpoint: Any = None,
    *args: Any,
    **kwargs: Any,
) -> Any:
    if trainer.is_fsdp_enabled or trainer.is_deepspeed_enabled:
        raise ScriptError(
            "the Trainer uses FSDP or DeepSpeed, but `attach` supports only DDP; use `federate` with `parallel`"
        )
    run.check_ranks(trainer.args.world_size, "do not change torchrun's environment variables")
    check_settings(trainer.args)
    prepare_quantized(trainer.model)
    evaluation = TrainerEvaluation(trainer, run.metrics)
    if not run.is_private:  # otherwise `private_transformers` has replaced the evaluation, and no loss is sent
        evaluation.install()
    if run.is_test_silo:
        return _evaluate_each_model(run, trainer, evaluation)
    earlier_best = None
    if run.resumed:
        resume_from_checkpoint = str(next(run.resumed.glob("checkpoint-*")))  # TRL writes a model card beside it
        trainer.args.restore_callback_states_from_checkpoint = True
        earlier_best = TrainerState.load_from_json(f"{resume_from_checkpoint}/trainer_state.json").best_model_checkpoint
    first = TransformersRounds(run, trainer, run.best.files.relocate(earlier_best or ""))
    run.best.list_paths = first.list_best_paths
    trainer.callback_handler.callbacks.insert(0, first)
    last = TransformersExchange(run, first)
    trainer.add_callback(last)
    evaluation.pool = first.pool_evaluation
    if not run.is_private:
        _watch_training_step(run, trainer)
    try:
        output = train(resume_from_checkpoint, *args, **kwargs)
    finally:
        trainer.remove_callback(first)
        trainer.remove_callback(last)
        evaluation.pool = None
    if not run.is_private:
        _watch_evaluate(run, trainer, evaluation)
    return output


def _count(run: TrainerRun, trainer: Any, which: str) -> int:
    """Returns the silo's number of "examples", or of "held_out" ones."""
    data = trainer.train_dataset if which == "examples" else trainer.eval_dataset
    return run.choose_count(which, count_rows(trainer, data, which))


def _watch_training_step(run: TrainerRun, trainer: Any) -> None:
    """A callback sees the loss only every ``logging_steps``, and after the step that ends a round."""
    training_step = trainer.training_step

    @functools.wraps(training_step)
    def step_and_add_loss(*args: Any, **kwargs: Any) -> Any:
        loss = training_step(*args, **kwargs)
        run.training_loss.add(loss, trainer.current_gradient_accumulation_steps)
        return loss

    trainer.training_step = step_and_add_loss


def _watch_evaluate(run: TrainerRun, trainer: Any, evaluation: TrainerEvaluation) -> None:
    """Lets a later call of `evaluate` give the final model's metrics. A callback would not see the call's dataset."""
    evaluate, model, held_out = trainer.evaluate, trainer.model, trainer.eval_dataset

    @functools.wraps(evaluate)
    def evaluate_and_report(*args: Any, **kwargs: Any) -> Any:
        metrics = evaluate(*args, **kwargs)
        dataset = args[0] if args else kwargs.get("eval_dataset")
        if metrics and trainer.model is model and (trainer.eval_dataset if dataset is None else dataset) is held_out:
            prefix = kwargs.get("metric_key_prefix", "eval") + "_"
            logged = {f"eval_{key.removeprefix(prefix)}": value for key, value in evaluation.take(metrics).items()}
            run.final_validation.report(
                lambda: run.choose_count("held_out", count_rows(trainer, held_out, "held_out")), logged
            )
        return metrics

    trainer.evaluate = evaluate_and_report


def _evaluate_each_model(run: TrainerRun, trainer: Any, evaluation: TrainerEvaluation) -> Any:
    """Takes the place of `train` in a test silo."""
    weights = TorchWeights(trainer.model, send_frozen=run.send_frozen)
    held_out = _count(run, trainer, "held_out")
    run.start(weights, held_out)
    if trainer.args.bf16_full_eval or trainer.args.fp16_full_eval:
        # `evaluate` would cast the model, which then looks as if the script had changed it. Nothing trains it here.
        weights.stop_checking_frozen()
        trainer.model.to(torch.float16 if trainer.args.fp16_full_eval else torch.bfloat16)
    while True:
        run.begin_test()
        run.pool_metrics(held_out, evaluation.take(trainer.evaluate()))
        if not run.next_test():
            return TrainOutput(0, math.nan, {})


class LateCallback(TrainerCallback):  # type: ignore[misc]
    """Runs after all of the script's callbacks."""


class TransformersRounds(TrainerCallback):  # type: ignore[misc]
    """The first of the trainer's callbacks, so that a round has begun when the others run.

    Attributes:
        last_step: The ``global_step`` with which the round ends.
    """

    def __init__(self, run: TrainerRun, trainer: Any, earlier_best: str) -> None:
        self._run = run
        self._earlier_best = earlier_best  # the folder of the best checkpoint before a restart
        self._trainer = trainer
        self.last_step = 0
        self._round_steps = 0  # 0 if each epoch is a round

    def list_best_paths(self) -> list[str]:
        """Returns the best checkpoint's folder, even if it is gone. A resumed trainer forgets such a one, and would end
        with its last weights."""
        path = self._trainer.state.best_model_checkpoint or self._earlier_best
        return [path] if path else []

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        run = self._run
        trainer = self._trainer
        handler = trainer.callback_handler
        # A resumed trainer has moved the callbacks with a saved state to the end.
        handler.callbacks = sorted(handler.callbacks, key=lambda callback: isinstance(callback, LateCallback))
        self._round_steps = run.round_steps or (state.eval_steps if args.eval_strategy == "steps" else 0)
        if args.eval_strategy != "no":
            if self._round_steps and (args.eval_strategy != "steps" or state.eval_steps % self._round_steps):
                remedy = f"set eval_strategy='steps', and eval_steps to a multiple of {self._round_steps}"
                raise ScriptError(f"the Trainer would evaluate the silo's own model within a round; {remedy}")
            _count(run, trainer, "held_out")  # if it cannot be counted, say so now
        else:
            run.without_validation = NO_VALIDATION
        # An eval_steps below 1 is a share of each silo's own training.
        if self._round_steps and args.max_steps <= 0 and (run.round_steps or args.eval_steps >= 1):
            run.remark("unequal rounds", UNEQUAL_ROUNDS)
        if os.path.isdir(self._earlier_best):
            state.best_model_checkpoint = self._earlier_best
        run.closes_by = "load_best_model_at_end" if args.load_best_model_at_end else ""
        best = args.metric_for_best_model
        monitored = [f"eval_{best.removeprefix('eval_')}"] if best else []
        if run.started:  # auto_find_batch_size tries a smaller batch
            if run.has_exchanged:
                raise WrongResult(failure_codes.EPOCHS_REPEATED)
            self.last_step = 0
            run.begin_again()
            return
        if self._round_steps and args.max_steps > 0:
            run.planned_rounds = math.ceil(args.max_steps / self._round_steps)
        elif not self._round_steps and args.max_steps <= 0:
            run.planned_rounds = math.ceil(args.num_train_epochs)
        weights = TorchWeights(trainer.model, send_frozen=run.send_frozen)
        weights.processor = processor_of(trainer)
        weights.check_optimizers([trainer.optimizer])
        run.start(weights, _count(run, trainer, "examples"), monitored)
        if hasattr(trainer, "ref_model"):
            check_reference(trainer, run.fetch_initial_model())

    def on_epoch_begin(self, args: Any, state: Any, control: Any, train_dataloader: Any = None, **_: Any) -> None:
        """Begins a round unless one is open. It also runs before each step, since a round may begin inside an epoch."""
        if self._run.has_open_round:
            return
        steps = self._round_steps or math.ceil((length_of(train_dataloader) or 0) / args.gradient_accumulation_steps)
        # The round ends at the next multiple of its length. For an epoch of a stream that is unknown, and 0.
        end = state.global_step + steps - state.global_step % steps if steps else state.max_steps
        self.last_step = min(end, state.max_steps)
        if args.eval_strategy != "no" and self._run.begin_initial_validation():
            self._trainer.evaluate()
        self._run.begin_round(self.last_step - state.global_step if steps else 0, self._save)

    on_step_begin = on_epoch_begin

    def on_step_end(self, args: Any, state: Any, control: Any, train_dataloader: Any = None, **_: Any) -> None:
        if not self._run.step():
            return
        control.should_epoch_stop = not self._round_steps
        # The round was committed at its deadline. The trainer evaluates, saves and resumes by global_step, so jump to
        # the round's last step, where the other silos are. The scheduler follows, unless it steps by a metric.
        if self._round_steps or length_of(train_dataloader):
            scheduler = self._trainer.lr_scheduler
            if "metrics" not in inspect.signature(scheduler.step).parameters:
                for _step in range(state.global_step, self.last_step):
                    scheduler.step()
            state.global_step = self.last_step

    def on_epoch_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        if not self._round_steps:
            self._run.end_round()
            control.should_training_stop |= self._run.is_over

    def pool_evaluation(self, metrics: dict[str, Any]) -> dict[str, float]:
        if not self.last_step:  # it is that of eval_on_start
            return {}
        return self._run.pool_metrics(_count(self._run, self._trainer, "held_out"), metrics)

    def _save(self, path: Path) -> None:
        trainer = self._trainer
        # Temporary arguments make the trainer write a full checkpoint into our folder, and upload nothing.
        original_args = trainer.args
        trainer.args = copy.copy(original_args)
        vars(trainer.args).update(output_dir=str(path), save_strategy="no", save_only_model=False, push_to_hub=False)
        # The path of a lost best checkpoint is saved too, so that the loss is still known after another restart.
        best_path = trainer.state.best_model_checkpoint
        trainer.state.best_model_checkpoint = best_path or self._earlier_best or None
        try:
            trainer._save_checkpoint(trainer.model_wrapped, None)
        finally:
            trainer.state.best_model_checkpoint = best_path
            trainer.args = original_args


class TransformersExchange(LateCallback):
    """The last of the trainer's callbacks, so that the others have finished their step with the silo's own weights."""

    def __init__(self, run: TrainerRun, rounds: TransformersRounds) -> None:
        self._run = run
        self._rounds = rounds

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        if state.global_step >= self._rounds.last_step or control.should_training_stop:
            self._run.end_round()
            control.should_training_stop |= self._run.is_over
