"""What the end of Lightning's training needs: its best checkpoint, and a call of `validate` that follows `fit`."""

import functools
import inspect
from collections.abc import Callable, Mapping
from typing import Any

from umbel.script.trainers.run import TrainerRun
from umbel.script.wrappers import observe_calls


def list_best_paths(trainer: Any) -> list[str]:
    return [callback.best_model_path for callback in _list_monitoring(trainer) if callback.best_model_path]


def _list_monitoring(trainer: Any) -> list[Any]:
    """Returns each `ModelCheckpoint` that chooses by a metric. The "best" file of any other is only its latest."""
    callbacks = [callback for callback in trainer.checkpoint_callbacks if hasattr(callback, "best_model_path")]
    return [callback for callback in callbacks if getattr(callback, "monitor", None) not in (None, "step", "epoch")]


def keep_best_scores(trainer: Any, checkpoint: dict[str, Any], relocate: Callable[[str], str]) -> None:
    """Edits a checkpoint that is being loaded, so that each `ModelCheckpoint` remembers its best score.

    It forgets that score if its folder has changed, and a logger gives each start a new one. The first epoch after a
    restart would then count as the best.
    """
    for callback in _list_monitoring(trainer):
        state = checkpoint.get("callbacks", {}).get(callback.state_key, {})
        if "best_k_models" in state:
            state["dirpath"] = callback.dirpath
            state["best_k_models"] = {relocate(path): score for path, score in state["best_k_models"].items()}
            for key in ("best_model_path", "kth_best_model_path"):
                state[key] = relocate(state[key])


def watch_validate(run: TrainerRun, trainer: Any, fit_arguments: Mapping[str, Any], callback: Any) -> None:
    """Gives the ``callback`` to each later call of `validate` that has the module and the validation data of `fit`."""
    validate = trainer.validate
    module = fit_arguments["model"]
    train_data = fit_arguments.get("train_dataloaders")  # `fit` also takes a datamodule in this position
    datamodule = train_data if hasattr(train_data, "val_dataloader") else fit_arguments.get("datamodule")
    own_sources = (_first_given(fit_arguments.get("val_dataloaders"), datamodule, module), trainer.val_dataloaders)

    @functools.wraps(validate)
    def validate_and_report(*args: Any, **kwargs: Any) -> Any:
        call = inspect.signature(validate).bind(*args, **kwargs).arguments
        validated = _first_given(call.get("model"), trainer.strategy.lightning_module)
        source = _first_given(call.get("dataloaders"), call.get("datamodule"), validated)
        has_own_data = any(source is own for own in own_sources)
        if not (run.final_validation.is_awaited and validated is module and has_own_data):
            return validate(*args, **kwargs)
        trainer.callbacks.insert(0, callback)
        try:
            return validate(*args, **kwargs)
        finally:
            trainer.callbacks.remove(callback)

    trainer.validate = validate_and_report


def watch_evaluated_modules(run: TrainerRun, trainer_class: type) -> None:
    """Tells the run which module any later trainer evaluates, such as one from `load_from_checkpoint`."""

    def note(trainer: Any, model: Any = None, *_: Any, **__: Any) -> None:
        module = trainer.lightning_module if model is None else model
        if module is not None:
            run.note_evaluated(module)

    for method in ("test", "validate", "predict"):
        run.until_end.enter_context(observe_calls(trainer_class, method, before=note))


def _first_given(*values: Any) -> Any:
    return next(value for value in values if value is not None)
