"""Finds the class weights of torch's loss modules, which each silo computes from its own data.

They are buffers, so the job's model has them too. A silo does not load those values, and sends them back unchanged.
The model's layout therefore needs no exception, and a silo's class weights never leave it.
"""

import sys
from collections.abc import Mapping, Sequence

import torch
from torch.nn.modules.loss import _Loss  # the losses have no public base class

from umbel.sdk.reported_metrics import Remark
from umbel.tensors.layout import matches

ATTRIBUTES = ("weight", "pos_weight")
TOLERANCE = 0.01  # relative; a checkpoint in bfloat16 has rounded the weights
IGNORED = (
    "the checkpoint in spec.model.initial has different values for {}, which are ignored because each silo keeps its "
    "own class weights; to use the checkpoint's values, pass them to the loss in your code"
)


def find_loss_weights(module: torch.nn.Module, tensors: Mapping[str, torch.Tensor]) -> set[str]:
    """Returns the names of those ``tensors`` that are the class weights of a loss inside the module."""
    weights = {
        buffer
        for loss in module.modules()
        if isinstance(loss, _Loss)
        for name, buffer in loss.named_buffers(recurse=False)
        if name in ATTRIBUTES and not buffer.requires_grad
    }
    return {name for name, tensor in tensors.items() if tensor in weights}


def select_kept(names: set[str], local_parameters: Sequence[str]) -> set[str]:
    """Returns the loss weights that keep the silo's values when a model is loaded.

    Private parameters are loaded, since their values are the silo's already. Code that has imported Opacus keeps none:
    with weights from the data, one example would change the gradients of all others, which DP-SGD does not bound.
    """
    if "opacus" in sys.modules:
        return set()
    return {name for name in names if not matches(name, local_parameters)}


def compare_with_checkpoint(own: Mapping[str, torch.Tensor], received: Mapping[str, torch.Tensor]) -> list[Remark]:
    """Returns a notice if any of the ``received`` class weights differ from the silo's own, which replace them."""
    names = [repr(name) for name in sorted(received) if not _are_close(own[name], received[name])]
    return [Remark("ignored class weights", IGNORED.format(", ".join(names)))] if names else []


def _are_close(own: torch.Tensor, received: torch.Tensor) -> bool:
    return own.shape == received.shape and bool(torch.allclose(own, received.to(own), rtol=TOLERANCE))
