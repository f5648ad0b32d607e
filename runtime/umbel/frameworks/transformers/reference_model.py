"""Keeps the reference model of a trainer such as TRL's `DPOTrainer` the same in all rounds.

Such a trainer takes its reference from the model that it gets when it is made. Each call makes a new trainer, so the
reference would be the current model, and the loss of every evaluation would be that of no training at all.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch


class ReferenceWeights:
    """The trainable weights of a module as its factory made it. They are kept only if the trainer has a reference."""

    def __init__(self, module: torch.nn.Module) -> None:
        self._weights = {p: p.detach().to("cpu", copy=True) for p in module.parameters() if p.requires_grad}
        self._adapters = set(getattr(module, "peft_config", ()))
        self._needed: bool | None = None  # unknown before the first trainer

    def trainer(self, make: Callable[[], Any], restore: Callable[[], torch.nn.Module]) -> Any:
        """Returns the result of ``make``. ``restore`` removes from the module what a trainer has added."""
        if not self._needed:
            trainer = make()
            self._needed = bool(self._weights) and hasattr(trainer, "ref_model")
            if not self._needed:
                self._weights = {}
                return trainer
            del trainer
        adapters = getattr(restore(), "peft_config", {})
        for name in adapters.keys() - self._adapters:  # peft still lists the last trainer's reference adapter
            del adapters[name]
        current = {parameter: parameter.data for parameter in self._weights}
        for parameter, first in self._weights.items():
            parameter.data = first.to(parameter.device, copy=True)
        try:
            return make()
        finally:
            for parameter, values in current.items():
                parameter.data = values.to(parameter.device, parameter.dtype)
