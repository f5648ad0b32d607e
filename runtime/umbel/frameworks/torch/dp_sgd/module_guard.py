"""Refuses the usual ways in which data reaches the model without passing through the noised gradient."""

import contextlib
from collections.abc import Iterator, Mapping, Set
from functools import partial
from typing import Any
from unittest.mock import patch

import numpy as np
import torch
from torch import Tensor, nn
from torch.optim.lr_scheduler import ReduceLROnPlateau
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook

from umbel.frameworks.common import dp_sgd_refusals as refusals
from umbel.frameworks.common.dp_sgd_refusals import refusal
from umbel.frameworks.torch import device_memory


class ModuleGuard:
    """Checks that only optimizer steps change the module's trained parameters, and that nothing changes its buffers.

    It keeps a copy of both, since a change through ``.data`` leaves no other trace.

    Args:
        sent: Parameters that leave the silo, and so are checked even if they are frozen now.
    """

    def __init__(self, module: nn.Module, sent: Set[Tensor] = frozenset()) -> None:
        self._module = module
        self._parameters = set(module.parameters())
        trained = [(name, p) for name, p in module.named_parameters() if p.requires_grad or p in sent]
        self._expected = {name: tensor.detach().clone() for name, tensor in (*trained, *module.named_buffers())}
        self._names = {parameter: name for name, parameter in trained}
        self._frozen = {p: name for name, p in module.named_parameters() if not p.requires_grad}

    @contextlib.contextmanager
    def attached(self) -> Iterator[None]:
        with (
            register_optimizer_step_pre_hook(self._before_step),
            register_optimizer_step_post_hook(self._after_step),
            patch.object(ReduceLROnPlateau, "step", _refuse_plateau),
            patch.object(torch.amp.GradScaler, "scale", _refuse_loss_scaling),
            contextlib.ExitStack() as hooks,
        ):
            for path, layer in self._module.named_modules():
                if isinstance(layer, nn.modules.batchnorm._BatchNorm):
                    hooks.enter_context(layer.register_forward_pre_hook(partial(_refuse_batch_statistics, path)))
            yield

    def check(self) -> None:
        """Checks that only an optimizer has changed the module.

        Raises:
            Unsupported: Something else has changed a parameter or a buffer.
        """
        self._check_frozen(p for p in self._frozen if p.requires_grad)
        current = dict((*self._module.named_parameters(), *self._module.named_buffers()))
        if _are_equal_on_gpu(current, self._expected):
            return
        for name, expected in self._expected.items():
            if name not in current or not _are_equal(current[name].detach(), expected):
                raise refusal(refusals.CHANGED, repr(name))

    def _before_step(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        if isinstance(optimizer, torch.optim.LBFGS):
            raise refusal(refusals.LINE_SEARCH)
        if any(p.grad is not None and p not in self._parameters for p in _parameters_of(optimizer)):
            raise refusal(refusals.FOREIGN)
        self._check_frozen(p for p in _parameters_of(optimizer) if p.grad is not None)
        self.check()

    def _check_frozen(self, trained: Iterator[Tensor]) -> None:
        for parameter in trained:
            if parameter in self._frozen:
                raise refusal(refusals.THAWED, repr(self._frozen[parameter]))

    def _after_step(self, optimizer: torch.optim.Optimizer, *_: Any) -> None:
        self._expected |= {self._names[p]: p.detach().clone() for p in _parameters_of(optimizer) if p in self._names}


def _parameters_of(optimizer: torch.optim.Optimizer) -> list[Tensor]:
    return [parameter for group in optimizer.param_groups for parameter in group["params"]]


def _are_equal_on_gpu(current: Mapping[str, Tensor], expected: Mapping[str, Tensor]) -> bool:
    """Compares all tensors with one wait. False means only that they have to be compared one by one."""
    devices = {tensor.device for tensor in expected.values()}
    if len(devices) != 1 or device_memory.total(devices.pop()) is None:
        return False
    differences = []
    for name, before in expected.items():
        now = current.get(name)
        if now is None or now.layout != torch.strided or (now.shape, now.device) != (before.shape, before.device):
            return False
        differences.append((now != before).any())
    return not torch.stack(differences).any()


def _are_equal(current: Tensor, expected: Tensor) -> bool:
    expected = expected.to(current.device, current.dtype)
    is_plain = type(current) is Tensor and (current.dtype, current.layout) == (torch.float32, torch.strided)
    # This runs in every step, and NumPy compares several times as fast.
    equal = np.array_equal if is_plain and current.is_cpu else torch.equal
    if equal(current, expected):
        return True
    # The slower comparison takes NaN as equal to NaN.
    return bool(current.shape == expected.shape and torch.allclose(current, expected, rtol=0, atol=0, equal_nan=True))


def _refuse_batch_statistics(path: str, layer: nn.Module, _: Any) -> None:
    """Rejects a BatchNorm layer that is about to use the statistics of its batch.

    With stored statistics and in evaluation mode, BatchNorm treats each example by itself.
    """
    if layer.training or layer.running_mean is None:
        raise refusal(refusals.BATCH_NORM, f"the {type(layer).__name__} {path!r}")


def _refuse_plateau(*_: Any, **__: Any) -> None:
    raise refusal(refusals.PLATEAU)


def _refuse_loss_scaling(scaler: Any, loss: Any) -> Any:
    if scaler.is_enabled():
        raise refusal(refusals.SCALER)
    return loss
