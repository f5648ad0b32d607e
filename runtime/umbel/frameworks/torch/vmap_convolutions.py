"""Keeps images in the ``channels_last`` memory format under ``torch.func.vmap``, for speed. The results stay the same.

On a CPU, PyTorch convolves and pools several times as fast in that format, where the channels of a pixel are adjacent
in memory. vmap runs the convolutions of all clients as one grouped convolution: 20 clients with 3 channels each give
images with 60 channels. `to_channels_last` stores a batch so that these are ``channels_last``.

Convolutions and activations keep the format. Max pooling would lose it, since vmap's rule for it moves the clients to
the front. So `ChannelsLastMode` replaces it by a pooling that treats the clients as channels too.
"""

from typing import Any

import torch
from torch.nn import functional
from torch.overrides import TorchFunctionMode

Pooled = tuple[torch.Tensor, torch.Tensor]  # the maxima, and their indices
NEED_CONTIGUOUS = (torch.Tensor.view, torch.Tensor.view_as, functional.group_norm)  # the last only in older versions


def to_channels_last(images: torch.Tensor) -> torch.Tensor:
    """Keeps the shape (clients, images, channels, height, width), but stores the values in the order (images, height,
    width, clients, channels). Tensors with another number of dimensions stay as they are."""
    if images.dim() != 5:
        return images
    return images.permute(1, 3, 4, 0, 2).contiguous().permute(3, 0, 4, 1, 2)


class ChannelsLastMode(TorchFunctionMode):  # type: ignore[misc]
    """A mode in which a user's module can process the images of `to_channels_last` like any others."""

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if function is functional.max_pool2d:
            return _max_pool(*args, **(kwargs or {}))
        try:
            return function(*args, **(kwargs or {}))
        except RuntimeError:
            # A line such as `x.view(len(x), -1)` fails on channels_last, so it gets a contiguous copy.
            if function not in NEED_CONTIGUOUS:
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
        builtin = functional.max_pool2d_with_indices if return_indices else functional.max_pool2d
        return builtin(input, kernel_size, stride, padding, dilation, ceil_mode)
    # The ATen operator takes each size as a list.
    options = [[size] if isinstance(size, int) else size for size in (kernel_size, stride or [], padding, dilation)]
    return _MaxPool.apply(input, (*options, ceil_mode))[0]


class _MaxPool(torch.autograd.Function):  # type: ignore[misc]
    """A max pooling whose vmap rule keeps ``channels_last``. Each channel is pooled alone, so clients do not mix."""

    @staticmethod
    def forward(images: torch.Tensor, options: Any) -> Pooled:
        pooled: Pooled = torch.ops.aten.max_pool2d_with_indices(images, *options)
        return pooled

    @staticmethod
    def setup_context(ctx: Any, inputs: Any, output: Pooled) -> None:
        images, ctx.options = inputs
        _, indices = output
        ctx.mark_non_differentiable(indices)
        ctx.save_for_backward(images, indices)

    @staticmethod
    def backward(ctx: Any, gradient: torch.Tensor, _: Any) -> Any:
        return _MaxPoolBackward.apply(gradient, *ctx.saved_tensors, ctx.options), None

    @staticmethod
    def vmap(info: Any, dims: Any, images: torch.Tensor, options: Any) -> tuple[Pooled, tuple[int, int]]:
        maxima, indices = _MaxPool.apply(_merge_clients(images, dims[0], info.batch_size), options)
        # (1, 1) tells vmap that both results have the clients in dimension 1.
        return (_split_clients(maxima, info.batch_size), _split_clients(indices, info.batch_size)), (1, 1)


class _MaxPoolBackward(torch.autograd.Function):  # type: ignore[misc]
    """The backward pass of `_MaxPool`. It is a Function of its own, because it needs the same vmap rule."""

    @staticmethod
    def forward(gradient: torch.Tensor, images: torch.Tensor, indices: torch.Tensor, options: Any) -> torch.Tensor:
        return torch.ops.aten.max_pool2d_with_indices_backward(gradient, images, *options, indices)

    @staticmethod
    def setup_context(ctx: Any, inputs: Any, output: torch.Tensor) -> None:
        pass

    @staticmethod
    def vmap(info: Any, dims: Any, *args: Any) -> tuple[torch.Tensor, int]:
        *tensors, options = args
        merged = (_merge_clients(tensor, dim, info.batch_size) for tensor, dim in zip(tensors, dims, strict=False))
        return _split_clients(_MaxPoolBackward.apply(*merged, options), info.batch_size), 1


def _merge_clients(images: torch.Tensor, client_dim: int | None, num_clients: int) -> torch.Tensor:
    """Returns the shape (images, clients × channels, height, width). ``client_dim`` is None if all share the images."""
    if client_dim is None:
        return images.unsqueeze(1).expand(-1, num_clients, -1, -1, -1).flatten(1, 2)
    return images.movedim(client_dim, 1).flatten(1, 2)


def _split_clients(images: torch.Tensor, num_clients: int) -> torch.Tensor:
    return images.unflatten(1, (num_clients, -1))
