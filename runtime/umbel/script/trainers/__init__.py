"""Implements `umbel.script.attach` with callbacks, because a trainer owns its training loop. Start with `run`."""

import importlib
from collections.abc import Callable
from typing import Any

from umbel.common.contracts.failure_codes import PRIVATE_SCRIPT_KIND
from umbel.script.errors import ScriptError
from umbel.script.trainers.private_run import PrivateRun
from umbel.script.trainers.run import TrainerRun
from umbel.sdk.api import WrongResult

__all__ = ["PrivateRun", "TrainerRun", "attach"]

# By the package of a trainer's class: our module for it, and the method that trains.
ADAPTERS = {
    "lightning": ("lightning", "fit"),
    "pytorch_lightning": ("lightning", "fit"),
    "transformers": ("transformers", "train"),
    "keras": ("keras", "fit"),
}
KINDS = "the Trainer of Lightning or Hugging Face, or a Keras model"


def attach(trainer: Any, run: TrainerRun) -> None:
    """Wraps the method that trains, of this one object. A callback alone could not pass it a checkpoint."""
    # The framework is recognized by names, since `isinstance` would need all of them imported.
    for base in type(trainer).__mro__:
        package = base.__module__.partition(".")[0]
        if package in ADAPTERS and base.__name__ == "Trainer":  # a base class of Keras' models has this name too
            break
    else:
        raise ScriptError(f"`attach` was passed a {type(trainer).__name__}; pass {KINDS}, or use `rounds`")
    module, method = ADAPTERS[package]
    if run.round_steps and module != "transformers":
        raise ScriptError("`steps` is for Hugging Face; set Lightning's val_check_interval, or Keras' steps_per_epoch")
    if run.is_private:
        if module != "transformers":
            raise WrongResult(PRIVATE_SCRIPT_KIND, f"a {type(trainer).__name__} of {package}")
        module = "private_transformers"
    adapter = importlib.import_module(f"{__name__}.{module}")
    if run.is_private:
        adapter.hide_exact_values(trainer)
    original: Callable[..., Any] = getattr(trainer, method)

    def attached(*args: Any, **kwargs: Any) -> Any:
        with run.fitting(method):
            return adapter.run_training(run, trainer, package, original, *args, **kwargs)

    setattr(trainer, method, attached)
