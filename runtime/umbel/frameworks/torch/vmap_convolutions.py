"""Makes convolutional networks of many clients faster under ``torch.func.vmap``. The results stay the same.

On a processor, PyTorch convolves and pools images several times as fast if the channels of a pixel are neighbors in
memory. `neighboring_channels` stores a batch in that way. Convolutions and activations keep the order. Max pooling
would undo it, since ``vmap`` moves the clients to the front. So `ForImages` replaces that function.
"""

from __future__ import annotations

from typing import Any

import torch
from torch.nn import functional
from torch.overrides import TorchFunctionMode

Pooled = tuple[torch.Tensor, torch.Tensor]  # the largest values, and their places
NEED_USUAL_ORDER = (torch.Tensor.view, torch.Tensor.view_as, functional.group_norm)  # the last only in older versions


def neighboring_channels(images: torch.Tensor) -> torch.Tensor:
    """Returns images with another order in memory: their shape is (clients, images, channels, height, width). Other
    tensors stay as they are."""
    if images.dim() != 5:
        return images
    return images.permute(1, 3, 4, 0, 2).contiguous().permute(3, 0, 4, 1, 2)


class ForImages(TorchFunctionMode):  # type: ignore[misc]
    """A mode in which a user's module can process the images of `neighboring_channels` like any others."""

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if function is functional.max_pool2d:
            return _max_pool(*args, **(kwargs or {}))
        try:
            return function(*args, **(kwargs or {}))
        except RuntimeError:
            if function not in NEED_USUAL_ORDER:
                raise
            return function(args[0].contiguous(), *args[1:], **(kwargs or {}))


def _max_pool(
    input: torch.Tensor,
    kernel_size: Any,
    stride: Any = None,
    padding: Any = 0,
    dilation: Any = 1,
    ceil_mode: bool = False,
    return_indices: bool = False,
) -> Any:
    if input.dim() != 4 or return_indices:
        usual = functional.max_pool2d_with_indices if return_indices else functional.max_pool2d
        return usual(input, kernel_size, stride, padding, dilation, ceil_mode)
    options = [[each] if isinstance(each, int) else each for each in (kernel_size, stride or [], padding, dilation)]
    return _MaxPool.apply(input, (*options, ceil_mode))[0]


class _MaxPool(torch.autograd.Function):  # type: ignore[misc]
    """A max pooling that keeps the channels of a pixel next to each other in memory under ``vmap``."""

    @staticmethod
    def forward(images: torch.Tensor, options: Any) -> Pooled:
        found: Pooled = torch.ops.aten.max_pool2d_with_indices(images, *options)
        return found

    @staticmethod
    def setup_context(ctx: Any, inputs: Any, output: Pooled) -> None:
        images, ctx.options = inputs
        ctx.mark_non_differentiable(output[1])
        ctx.save_for_backward(images, output[1])

    @staticmethod
    def backward(ctx: Any, gradient: torch.Tensor, _: Any) -> Any:
        return _Spread.apply(gradient, *ctx.saved_tensors, ctx.options), None

    @staticmethod
    def vmap(info: Any, dims: Any, images: torch.Tensor, options: Any) -> tuple[Pooled, tuple[int, int]]:
        pooled, places = _MaxPool.apply(_merged(images, dims[0], info.batch_size), options)
        return (_split(pooled, info.batch_size), _split(places, info.batch_size)), (1, 1)


class _Spread(torch.autograd.Function):  # type: ignore[misc]
    """The backward pass of `_MaxPool`: it puts the gradient of each maximum at that value's place in the image."""

    @staticmethod
    def forward(gradient: torch.Tensor, images: torch.Tensor, places: torch.Tensor, options: Any) -> torch.Tensor:
        return torch.ops.aten.max_pool2d_with_indices_backward(gradient, images, *options, places)

    @staticmethod
    def setup_context(ctx: Any, inputs: Any, output: torch.Tensor) -> None:
        pass

    @staticmethod
    def vmap(info: Any, dims: Any, *given: Any) -> tuple[torch.Tensor, int]:
        *tensors, options = given
        merged = (_merged(each, dim, info.batch_size) for each, dim in zip(tensors, dims, strict=False))
        return _split(_Spread.apply(*merged, options), info.batch_size), 1


def _merged(images: torch.Tensor, clients: int | None, count: int) -> torch.Tensor:
    """Makes the clients' channels those of one image. ``clients``: the dimension that has one entry for each client;
    None if they share the images."""
    each = images.unsqueeze(1).expand(-1, count, -1, -1, -1) if clients is None else images.movedim(clients, 1)
    return each.flatten(1, 2)


def _split(images: torch.Tensor, count: int) -> torch.Tensor:
    return images.unflatten(1, (count, -1))
