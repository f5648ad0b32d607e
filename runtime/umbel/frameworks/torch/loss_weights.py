"""Finds the class weights of torch's loss modules, which each silo computes from its own data.

They are buffers, so the job's model has them too. A silo does not load those values, and sends them back unchanged.
The model's layout therefore needs no exception, and a silo's class weights never leave it.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence

import torch
from torch.nn.modules.loss import _Loss  # the losses have no public base class

from umbel.tensors.layout import matches

ATTRIBUTES = ("weight", "pos_weight")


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
