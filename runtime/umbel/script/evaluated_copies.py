"""Sees which module a script evaluates after its loop, since ``model = best`` changes none of the job's weights.

The hook is registered only when the loop has ended. Inside the loop, it would recompile a compiled model in each round.
"""

import weakref
from typing import Any

import torch
from torch.nn.modules.module import register_module_forward_pre_hook

from umbel.script.torch_weights import TorchWeights
from umbel.script.weights import Weights

MOST_COPIES = 2  # that are held until the next `report`; each may fill a GPU


class EvaluatedCopies:
    """The copies of the job's module that have run."""

    def __init__(self, weights: Weights) -> None:
        assert isinstance(weights, TorchWeights)
        self._weights = weights
        self._parts = {id(part): part for part in weights.model.modules()}
        self._classes = {type(part) for part in self._parts.values()}
        self._seen: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
        self._copies: list[TorchWeights] = []
        self._has_module_run = False
        self._hook = register_module_forward_pre_hook(lambda module, _: self.note(module))

    def note(self, module: torch.nn.Module) -> None:
        # The compiler cannot trace the rest of this method, and so does not tell which module it runs.
        if torch.compiler.is_compiling() or id(module) in self._parts:
            self._has_module_run = True
        elif type(module) in self._classes and id(module) not in self._seen:
            self._seen[id(module)] = module
            copy = self._weights.describe_copy(module)
            if copy and len(self._copies) < MOST_COPIES and not any(map(copy.shares_tensors, self._copies)):
                self._copies.append(copy)

    def take(self) -> tuple[list[TorchWeights], bool]:
        """Returns the copies since the last call, and whether a part of the job's module or compiled code has run."""
        taken = self._copies, self._has_module_run
        self._seen.clear()
        self._copies = []
        self._has_module_run = False
        return taken

    def close(self) -> None:
        self._hook.remove()
