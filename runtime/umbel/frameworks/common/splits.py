"""Finds the training data and the held-out data in the containers of Lightning and Hugging Face."""

from collections.abc import Mapping
from typing import Any

HELD_OUT = ("validation", "valid", "val", "eval", "dev", "test")  # the first that exists is taken
BATCH_HOOKS = ("on_before_batch_transfer", "transfer_batch_to_device", "on_after_batch_transfer")


def is_data_module(data: Any) -> bool:
    """Goes by the class's name, so that neither of Lightning's two packages has to be imported."""
    return any(kind.__name__ == "LightningDataModule" for kind in type(data).__mro__)


def splits_of(data: Any, applies_hooks: bool, *, trains: bool = True) -> Any:
    """Splits a LightningDataModule or a DatasetDict into (training data, held-out data or None).

    Any other value is returned unchanged.

    Args:
        applies_hooks: Whether the caller passes the data module itself to a trainer.
        trains: False in a test silo, whose training data is None.
    """
    if is_data_module(data):
        hooks = [] if applies_hooks else [name for name in BATCH_HOOKS if _overrides(data, name)]
        if hooks:
            raise TypeError(f"the data module has `{hooks[0]}`, which its loaders lack; use umbel.lightning.federate")
        return _set_up_loaders(data, trains=trains)
    if isinstance(data, Mapping) and not trains:
        held_out_names = [name for name in HELD_OUT if name in data]
        if held_out_names:
            return None, data[held_out_names[0]]
    if isinstance(data, Mapping) and "train" in data:
        held_out = next((data[name] for name in HELD_OUT if name in data), None)
        if held_out is not None or (len(data) == 1 and type(data).__name__.endswith("DatasetDict")):
            return data["train"], held_out
    return data


def _set_up_loaders(data: Any, *, trains: bool) -> tuple[Any, Any]:
    """Sets the data module up once. A trainer would do it for each call, and a random split would then move held-out
    examples into the training."""
    uses_test_split = not _overrides(data, "val_dataloader") and _overrides(data, "test_dataloader")
    data.prepare_data()
    for stage in ("fit", "test") if uses_test_split else ("fit",):
        data.setup(stage)
    data.prepare_data = _do_nothing
    data.setup = _do_nothing
    data.teardown = _do_nothing
    held_out = None
    if uses_test_split:
        held_out = data.test_dataloader()
    elif _overrides(data, "val_dataloader"):
        held_out = data.val_dataloader()
    return data.train_dataloader() if trains else None, held_out


def _do_nothing(stage: str = "") -> None:
    pass


def _overrides(data: Any, method: str) -> bool:
    """Whether the user has written this method. Lightning's defaults are in its class DataHooks."""
    return not getattr(getattr(data, method), "__qualname__", "").startswith("DataHooks.")
