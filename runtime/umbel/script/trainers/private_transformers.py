"""Runs Hugging Face's `Trainer` under DP-SGD, around the rounds of `transformers`.

Its callbacks may stop the training or send what they see to a tracker, so they get only noisy values.
"""

import functools
import math
from collections.abc import Callable
from typing import Any

from transformers.trainer_callback import TrainerCallback
from transformers.trainer_utils import TrainOutput

from umbel.common.contracts import failure_codes
from umbel.frameworks.torch.dp_sgd.trainer_rows import evaluate_rows, without_callbacks
from umbel.script.trainers import private_checks, transformers
from umbel.script.trainers.private_run import PrivateRun
from umbel.script.trainers.run import RunState
from umbel.sdk.api import WrongResult

LOGGED = ("epoch", "step", "learning_rate", "grad_norm", "train_runtime")  # the norm is that of the noisy gradient


def hide_exact_values(trainer: Any) -> None:
    """Makes `evaluate` and `predict` return their results to the script alone, also before and after the training."""

    def hide(method: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(method)
        def measure(*args: Any, **kwargs: Any) -> Any:
            with without_callbacks(trainer):
                return method(*args, **kwargs)

        return measure

    trainer.evaluate, trainer.predict = hide(trainer.evaluate), hide(trainer.predict)


def run_training(
    run: PrivateRun,
    trainer: Any,
    package: str,
    train: Callable[..., Any],
    resume_from_checkpoint: Any = None,
    *args: Any,
    **kwargs: Any,
) -> Any:
    private_checks.check_evaluation(trainer, run.ranks)
    if "perplexity" in run.privacy.dp_sgd.metrics:
        raise WrongResult(failure_codes.PRIVATE_PERPLEXITY)
    if run.is_test_silo:
        _replace_evaluate(run, trainer)
        return transformers.run_training(run, trainer, package, train)
    private_checks.check_training(
        trainer, has_own_checkpoint=bool(resume_from_checkpoint), reads_sample=run.reads_sample
    )
    monitored = trainer.args.metric_for_best_model
    if monitored and monitored.removeprefix("eval_") not in run.privacy.dp_sgd.metrics:
        raise WrongResult(failure_codes.PRIVATE_MONITORED_METRIC, f"metric_for_best_model={monitored!r}")
    from umbel.script.trainers.private_steps import PrivateSteps  # imports Opacus

    steps = run.noisy_steps = PrivateSteps(run, trainer)
    if run.reads_sample:
        steps.check_loss()
    _replace_evaluate(run, trainer)
    first, last = NoisyLogs(trainer), WholeRounds(run)

    def train_with_callbacks(*args: Any, **kwargs: Any) -> Any:
        trainer.callback_handler.callbacks.insert(0, first)
        trainer.callback_handler.callbacks.insert(-1, last)  # before the exchange
        try:
            output = train(*args, **kwargs)
        finally:
            trainer.remove_callback(first)
            trainer.remove_callback(last)
        return output._replace(training_loss=math.nan) if isinstance(output, TrainOutput) else output

    with steps.attached():
        return transformers.run_training(run, trainer, package, train_with_callbacks, None, *args, **kwargs)


def _replace_evaluate(run: PrivateRun, trainer: Any) -> None:
    """Makes `evaluate` count the held-out examples one at a time for the job, and return the pooled metrics."""
    evaluate, held_out = trainer.evaluate, trainer.eval_dataset
    wanted = run.privacy.dp_sgd.metrics

    @functools.wraps(evaluate)
    def evaluate_privately(
        eval_dataset: Any = None, ignore_keys: Any = None, metric_key_prefix: str = "eval", **options: Any
    ) -> Any:
        rows = trainer.eval_dataset if eval_dataset is None else eval_dataset
        trained = trainer.callback_handler.model  # with `model_init`, it is made by `train`
        if rows is None or rows is not held_out or (run.has_trained and trainer.model is not trained):
            return evaluate(eval_dataset, ignore_keys, metric_key_prefix, **options)  # the script's own measurement
        if wanted and run.awaits_counts:
            measure = functools.partial(evaluate, ignore_keys=ignore_keys, **options)
            counted = evaluate_rows(trainer, rows, wanted, measure, collates_once=True)
            for remark in getattr(counted, "remarks", ()):
                run.send_remark(remark)
            run.send_counts(len(rows), {name: counted[name] for name in wanted if name in counted})
        metrics = {f"{metric_key_prefix}_{name}": value for name, value in run.get_pooled().items()}
        logs = PooledLogs(metrics)
        trainer.state.log_history.append({**logs, "epoch": trainer.state.epoch, "step": trainer.state.global_step})
        handler = trainer.callback_handler
        trainer.control = handler.on_log(trainer.args, trainer.state, trainer.control, logs)
        trainer.control = handler.on_evaluate(trainer.args, trainer.state, trainer.control, metrics)
        return metrics

    trainer.evaluate = evaluate_privately


class PooledLogs(dict[str, float]):
    """Logs that have only the job's published values."""


class NoisyLogs(TrainerCallback):  # type: ignore[misc]
    """The first of the trainer's callbacks. It removes what has no noise from the logs, such as TRL's accuracy."""

    def __init__(self, trainer: Any) -> None:
        self._trainer = trainer

    def on_train_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        private_checks.check_prepared(self._trainer)

    def on_log(self, args: Any, state: Any, control: Any, logs: Any, **_: Any) -> None:
        if isinstance(logs, PooledLogs):
            return
        for entry in (logs, *state.log_history[-1:]):
            kept = {key: value for key, value in entry.items() if key in LOGGED}
            if "train_loss" in entry:  # scripts read it from the result of `train`
                kept["train_loss"] = math.nan
            entry.clear()
            entry.update(kept)


class WholeRounds(transformers.LateCallback):
    """Puts off another callback's stop until the round's last step, since the noise is set for all steps."""

    def __init__(self, run: PrivateRun) -> None:
        self._run = run
        self._stops = False

    def on_step_end(self, args: Any, state: Any, control: Any, **_: Any) -> None:
        self._stops |= control.should_training_stop
        if self._run.state in (RunState.TRAINING, RunState.REPEATING) and self._run.steps_left:
            control.should_training_stop = control.should_epoch_stop = False
        else:
            control.should_training_stop = self._stops

    on_substep_end = on_epoch_end = on_log = on_save = on_evaluate = on_step_end
