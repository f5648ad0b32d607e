"""Sees which module a script evaluates after its loop, since ``model = best`` changes none of the job's weights.

The hook is registered only when the loop has ended. Inside the loop, it would recompile a compiled model in each round.
"""

import contextlib
import warnings
import weakref
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

import torch
from torch.nn.modules.module import register_module_forward_pre_hook
from torch.optim.optimizer import register_optimizer_step_post_hook

from umbel.script.torch_weights import TorchWeights
from umbel.script.weights import Weights
from umbel.script.wrappers import observe_calls

MOST_COPIES = 2  # that are held until the next `report`; each may fill a GPU
SAMPLE_VALUES = 16  # of a layer's first parameter, which tell it from its earlier states


class ModulesRun(NamedTuple):
    """What has run.

    Attributes:
        copies: Whole copies of the job's module.
        has_module_run: A part of the job's module has run, or compiled code, which may be such a part.
        has_other_layers: A layer has run that is like one of the job's module, but has other values. That is all that
            shows of a copy whose own `forward` is not called, such as a ModuleDict.
    """

    copies: list[TorchWeights]
    has_module_run: bool = False
    has_other_layers: bool = False


class EvaluatedCopies:
    """Watches all modules, until it is closed.

    Attributes:
        has_fine_tuned: An optimizer has trained a layer that has run since the loop, and may be part of a copy.
    """

    def __init__(self, weights: Weights) -> None:
        assert isinstance(weights, TorchWeights)
        self._weights = weights
        self._parts = {id(part): part for part in weights.model.modules()}
        self._classes = {type(part) for part in self._parts.values()}
        self._seen: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
        self._samples: dict[torch.dtype, dict[object, set[object]]] = {}  # of the job's layers, by class and shape
        self._copies: list[TorchWeights] = []
        self._has_module_run = False
        self._has_other_layers = False
        warnings.filterwarnings("ignore", r"Using .torch.compile\(module\). when there are global hooks")
        self._hook = register_module_forward_pre_hook(self._note_call)
        self._wrappers = contextlib.ExitStack()
        self.has_fine_tuned = False
        self._wrappers.enter_context(register_optimizer_step_post_hook(self._note_step))
        self._wrappers.enter_context(observe_calls(torch.export, "export", around=self._without_hook))
        # The hook cannot see a module that is compiled in place.
        self._wrappers.enter_context(observe_calls(torch.nn.Module, "compile", before=self._note_call))

    def _note_step(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        if not self.has_fine_tuned:
            trained = {parameter for group in optimizer.param_groups for parameter in group["params"]}
            self.has_fine_tuned = any(not trained.isdisjoint(part.parameters()) for part in self._seen.values())

    def _note_call(self, module: torch.nn.Module, *_: Any, **__: Any) -> None:
        self.note(module)

    @contextlib.contextmanager
    def _without_hook(self, *_: Any, **__: Any) -> Iterator[None]:
        """A strict export fails with any global hook."""
        self._hook.remove()
        try:
            yield
        finally:
            self._hook = register_module_forward_pre_hook(self._note_call)

    def note(self, module: torch.nn.Module) -> None:
        # The compiler cannot trace the rest of this method, and so does not tell which module it runs.
        if torch.compiler.is_compiling() or id(module) in self._parts:
            self._has_module_run = True
        elif type(module).__name__ == "OptimizedModule":  # the result of `torch.compile`, around one module
            self.note(next(module.children()))
        elif type(module) in self._classes and id(module) not in self._seen:
            self._seen[id(module)] = module
            copy = self._weights.describe_copy(module)
            if copy and len(self._copies) < MOST_COPIES and not any(map(copy.shares_tensors, self._copies)):
                self._copies.append(copy)
            if not (self._copies or self._has_module_run or self._has_other_layers):
                self._has_other_layers = self._has_other_values(module)

    def _has_other_values(self, layer: torch.nn.Module) -> bool:
        first = next(layer.parameters(recurse=False), None)
        if first is None or torch.nn.parameter.is_lazy(first):
            return False
        if first.dtype not in self._samples:
            self._samples[first.dtype] = defaultdict(set)
            for part in self._parts.values():
                if (own := next(part.parameters(recurse=False), None)) is not None:
                    self._samples[first.dtype][type(part), own.shape].add(_take_sample(own, first.dtype))
        known = self._samples[first.dtype].get((type(layer), first.shape))
        return known is not None and _take_sample(first, first.dtype) not in known

    def take(self) -> ModulesRun:
        """Returns what has run since the last call."""
        evaluated = ModulesRun(self._copies, self._has_module_run, self._has_other_layers)
        self._seen.clear()
        self._samples = {}
        self._copies = []
        self._has_module_run = False
        self._has_other_layers = False
        return evaluated

    def close(self) -> None:
        self._wrappers.close()
        self._hook.remove()


def _take_sample(parameter: torch.Tensor, dtype: torch.dtype) -> tuple[float, ...]:
    return tuple(parameter.detach().flatten()[:SAMPLE_VALUES].to(dtype).tolist())
