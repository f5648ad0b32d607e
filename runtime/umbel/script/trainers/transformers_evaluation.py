"""Collects the metrics of one evaluation of Hugging Face's `Trainer`, from all of its datasets and callbacks."""

import copy
import functools
from collections.abc import Callable, Mapping
from typing import Any

from transformers.trainer_callback import EarlyStoppingCallback

import umbel.metrics
from umbel.common.contracts import failure_codes
from umbel.script.errors import ScriptError
from umbel.script.trainers.logged_metrics import LoggedMetrics
from umbel.script.trainers.token_losses import TokenLosses
from umbel.script.trainers.trl_recipes import count_rows
from umbel.sdk.api import WrongResult
from umbel.sdk.pooled import Pooled

Metrics = dict[str, Any]


class TrainerEvaluation:
    """Decides when an evaluation's metrics are complete, and passes them to ``pool``.

    That is before the first callback, unless the trainer lacks one of the job's metrics. Then the callbacks run with
    the silo's own values, until one of them has added it.

    Attributes:
        pool: Returns the pooled values of the silo's metrics, by the same keys. None outside the training.
    """

    def __init__(self, trainer: Any, metrics: LoggedMetrics) -> None:
        self.pool: Callable[[Metrics], Mapping[str, float]] | None = None
        self._measured: Metrics = {}  # the silo's own metrics in the last evaluation
        self._trainer = trainer
        self._metrics = metrics
        self._is_in_datasets = False  # the trainer goes through the entries of a dict

    def install(self) -> None:
        """Wraps methods of this one trainer."""
        trainer = self._trainer
        TokenLosses(trainer, self._metrics).install()
        trainer.callback_handler.on_evaluate = self._run_callbacks
        if isinstance(trainer.eval_dataset, dict):
            trainer.evaluate = functools.partial(self._evaluate_datasets, trainer.evaluate)

    def take(self, returned: Metrics) -> Metrics:
        """Returns the result of `evaluate`, without what callbacks have changed in it after it was complete."""
        return returned | {key: value for key, value in self._measured.items() if key in returned}

    # ---- callbacks

    def _run_callbacks(self, args: Any, state: Any, control: Any, metrics: Metrics, **kwargs: Any) -> Any:
        if self._is_in_datasets:
            return control
        handler = copy.copy(self._trainer.callback_handler)

        def run(callbacks: list[Any]) -> Any:
            handler.callbacks = callbacks
            return type(handler).on_evaluate(handler, args, state, control, metrics, **kwargs)

        waiting = list(handler.callbacks)
        had_stopped = control.should_training_stop
        for callback in [each for each in waiting if not isinstance(each, EarlyStoppingCallback)]:
            if not self._metrics.find_awaited(metrics):
                break
            waiting.remove(callback)
            control = run([callback])
            # A callback need not know the trainer's prefix.
            metrics |= {f"eval_{name}": metrics[name] for name in self._metrics.find_awaited(metrics) & metrics.keys()}
        self._measured = dict(metrics)
        pooled = self.pool(metrics) if self.pool else {}
        if pooled and control.should_training_stop and not had_stopped:
            raise WrongResult(failure_codes.STOPPED_BY_OWN_METRICS)
        metrics.update(pooled)
        return run(waiting)

    # ---- a dict of datasets

    def _evaluate_datasets(self, evaluate: Any, eval_dataset: Any = None, *args: Any, **kwargs: Any) -> Any:
        """Gives the callbacks one evaluation, with the metrics of each dataset and those of all together."""
        trainer = self._trainer
        if self._is_in_datasets or not (eval_dataset is None or eval_dataset is trainer.eval_dataset):
            return evaluate(eval_dataset, *args, **kwargs)
        self._is_in_datasets = True
        try:
            metrics = evaluate(eval_dataset, *args, **kwargs)
        finally:
            self._is_in_datasets = False
        metrics |= self._combine_datasets(metrics, kwargs.get("metric_key_prefix", "eval"))
        trainer.control = self._run_callbacks(trainer.args, trainer.state, trainer.control, metrics)
        return metrics

    def _combine_datasets(self, metrics: Metrics, prefix: str) -> Metrics:
        """Returns keys such as "eval_loss", given "eval_a_loss" and "eval_b_loss".

        The job weights a plain number by all held-out rows, so the loss of a single dataset gets its own count.
        """
        rows = {part: count_rows(self._trainer, data, "held_out") for part, data in self._trainer.eval_dataset.items()}
        if None in rows.values():
            raise ScriptError("the rows of a dataset in eval_dataset cannot be counted; pass one dataset, not a dict")
        combined: Metrics = {}
        for name in self._metrics.declared:
            values = [metrics[key] for part in rows if (key := f"{prefix}_{part}_{name}") in metrics]
            if len(values) == len(rows) and all(isinstance(value, Pooled) for value in values):
                combined |= self._metrics.merge_pooled({f"{prefix}_{name}": values})
            elif len(values) == len(rows):
                combined[f"{prefix}_{name}"] = float(umbel.metrics.mean(values, list(rows.values())))
            value = metrics.get(f"{prefix}_{name}")
            part = max((part for part in rows if name.startswith(f"{part}_")), key=len, default=None)
            if part is None or value is None or isinstance(value, Pooled):
                continue
            if name != f"{part}_loss":
                remedy = "return it from compute_metrics as a result of umbel.metrics, such as umbel.metrics.mean"
                raise ScriptError(f"{name} is a plain number, but covers only one of the datasets; {remedy}")
            combined[f"{prefix}_{name}"] = umbel.metrics.mean(value, rows[part])
        return combined
