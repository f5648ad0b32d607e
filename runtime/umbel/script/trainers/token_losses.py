"""Makes the evaluation loss of a language model in Hugging Face's `Trainer` the mean over its label tokens.

The trainer gives each batch the weight of its rows, and the job would do the same with each silo. With texts of
different lengths, that is not the loss of any set of tokens.
"""

import functools
import math
from typing import Any

import torch

import umbel.metrics
from umbel.script.trainers.logged_metrics import LoggedMetrics

IGNORED = -100  # the label of a prompt's token, or of padding
TOKEN_HEADS = ("ForMaskedLM", "ForTokenClassification")  # besides the models that generate text
PLAIN_LOSSES = ("Trainer.compute_loss", "SFTTrainer.compute_loss")


def _find_model(trainer: Any) -> Any:
    """Returns the model of transformers inside the wrappers of peft and torch.compile."""
    model = trainer.accelerator.unwrap_model(trainer.model, keep_torch_compile=False)
    return model.get_base_model() if hasattr(model, "get_base_model") else model


def _has_cross_entropy(trainer: Any, model: Any) -> bool:
    """Whether the trainer's loss is nothing but the tokens' cross-entropy, whose exponential is the perplexity."""
    return (
        getattr(trainer.compute_loss, "__qualname__", "") in PLAIN_LOSSES
        and trainer.compute_loss_func is None
        and not trainer.args.label_smoothing_factor
        and getattr(trainer.args, "loss_type", "nll") in ("nll", "chunked_nll")
        and not getattr(trainer, "aux_loss_enabled", False)  # that of a mixture of experts
        and not getattr(model.config, "output_router_logits", False)
    )


def _replace_first_labels(labels: torch.Tensor, first: torch.Tensor | int) -> torch.Tensor:
    replaced = labels.clone()
    replaced[..., 0] = first
    return replaced


class TokenLosses:
    """Counts the label tokens of each evaluated batch. A batch without ``labels``, as in DPO, has none."""

    def __init__(self, trainer: Any, metrics: LoggedMetrics) -> None:
        self._trainer = trainer
        self._metrics = metrics
        self._batches: list[tuple[float, int]] = []  # the mean loss and the tokens of each one

    def install(self) -> None:
        """Wraps two methods of this one trainer, if its model predicts tokens."""
        trainer = self._trainer
        model = _find_model(trainer)
        generates = hasattr(model, "can_generate") and model.can_generate()
        if not (generates or type(model).__name__.endswith(TOKEN_HEADS)):
            return
        self._shifts = generates and not model.config.is_encoder_decoder  # then nothing predicts a row's first label
        self._has_perplexity = _has_cross_entropy(trainer, model)
        trainer.prediction_step = functools.partial(self._run_step, trainer.prediction_step)
        trainer.evaluation_loop = functools.partial(self._run_loop, trainer.evaluation_loop)

    def _run_step(self, step: Any, model: Any, inputs: Any, *args: Any, **kwargs: Any) -> Any:
        key = "shift_labels" if "shift_labels" in inputs else "labels"
        if not isinstance(inputs.get(key), torch.Tensor):
            return step(model, inputs, *args, **kwargs)
        labels = inputs[key] = self._mask_repeated_rows(inputs[key])
        shifts = self._shifts and key == "labels"
        tokens = int((labels[..., 1:] if shifts else labels).ne(IGNORED).sum())
        # For some models, such as GPT-2, the trainer divides by a count that includes each row's first label.
        hides_first = shifts and (self._trainer.model_accepts_loss_kwargs or self._trainer.compute_loss_func)
        if hides_first:
            inputs[key] = _replace_first_labels(labels, IGNORED)
        settings = self._trainer.args
        averages = settings.average_tokens_across_devices
        settings.average_tokens_across_devices = False  # so that the loss is this rank's own mean
        try:
            result = step(model, inputs, *args, **kwargs)
        finally:
            settings.average_tokens_across_devices = averages
            inputs[key] = labels
        loss, outputs, returned_labels = result
        if loss is not None:
            self._batches.append((float(loss) if tokens else math.nan, tokens))
        if hides_first and returned_labels is not None:
            returned_labels = self._restore_first_labels(returned_labels, labels[..., 0])
        return loss, outputs, returned_labels

    def _restore_first_labels(self, returned: Any, first: torch.Tensor) -> Any:
        """Returns the labels as `compute_metrics` expects them. With several `label_names`, they are a tuple."""
        if isinstance(returned, torch.Tensor):
            return _replace_first_labels(returned, first) if "labels" in self._trainer.label_names else returned
        named = zip(self._trainer.label_names, returned, strict=False)
        return tuple(_replace_first_labels(each, first) if name == "labels" else each for name, each in named)

    def _mask_repeated_rows(self, labels: torch.Tensor) -> torch.Tensor:
        """Ignores the rows with which accelerate fills up the last batches of several ranks."""
        accelerator = self._trainer.accelerator
        state = accelerator.gradient_state
        if accelerator.num_processes == 1 or not state.end_of_dataloader or state.remainder <= 0:
            return labels
        masked = labels.clone()
        masked[max(0, state.remainder - accelerator.process_index * self._trainer.args.eval_batch_size) :] = IGNORED
        return masked

    def _run_loop(self, loop: Any, *args: Any, **kwargs: Any) -> Any:
        self._batches = []
        output = loop(*args, **kwargs)
        batches = self._metrics.gather(self._batches)
        if batches:
            losses, tokens = zip(*batches, strict=True)
            prefix = kwargs.get("metric_key_prefix", "eval")
            output.metrics[f"{prefix}_loss"] = umbel.metrics.mean(losses, tokens)
            if self._has_perplexity and any(name.endswith("perplexity") for name in self._metrics.declared):
                output.metrics.setdefault(f"{prefix}_perplexity", umbel.metrics.perplexity(losses, tokens))
        return output
