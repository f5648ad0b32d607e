"""The memory of a GPU, and what a computation needs of it. Tests replace `total` to take a GPU's paths on a CPU."""

from collections.abc import Callable

import torch

from umbel.common.contracts.failure_report import is_gpu_failure


def total(device: torch.device) -> int | None:
    """Returns the bytes of a GPU, or None for any other device.

    The free memory would depend on other processes and on earlier examples, and so would every size derived from it.
    """
    if device.type in ("cuda", "xpu"):
        return int(torch.get_device_module(device).get_device_properties(device).total_memory)
    return int(torch.mps.recommended_max_memory()) if device.type == "mps" else None


def count_saved_bytes(forward: Callable[[], object]) -> int:
    """Returns how many bytes a forward pass saves for its backward pass, without keeping them.

    The count includes weights, and each use of a tensor. Subtract the counts of two batch sizes to get that of a row.
    """
    sizes: list[int] = []

    def note(tensor: torch.Tensor) -> None:
        sizes.append(tensor.numel() * tensor.element_size())

    with torch.enable_grad(), torch.autograd.graph.saved_tensors_hooks(note, lambda _: None):
        forward()
    return sum(sizes)


def reraise_gpu_failure(error: Exception) -> None:
    """Raises the error of a trial again if it says that the GPU is full or broken, and nothing about the model."""
    if is_gpu_failure(error):
        raise error
