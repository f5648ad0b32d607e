"""Makes the module at each rank, and wraps or shards it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import zip_longest

from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

from umbel.frameworks.torch.empty_module import attributes, other_tensors
from umbel.frameworks.torch.parallel.group import RankGroup
from umbel.sdk.api import Unsupported


def _is_numeric(value: object) -> bool:
    """Such an attribute differs at a rank without weights, if the factory draws it or computes it from them."""
    return all(map(_is_numeric, value)) if isinstance(value, list | tuple) and value else type(value) in (int, float)


def distributed(module: nn.Module, wrap: Callable[[nn.Module], object], group: RankGroup) -> nn.Module:
    """Returns the wrapped or sharded module, with the values of rank 0. The job's model does not replace them all:
    frozen weights stay, and a trainer may keep the factory's weights as its reference."""
    others = other_tensors(module)
    layout = [
        f"{n} {tuple(t.shape)} {t.dtype} {t.requires_grad}" for n, t in (*module.named_parameters(), *others.items())
    ]
    layout += [f"{name} {value}" for name, value in attributes(module).items() if _is_numeric(value)]
    for rows in zip_longest(*group.from_each(layout)):
        if len(set(rows)) > 1:
            name = next(filter(None, rows)).split()[0]
            raise Unsupported(
                f"the ranks' modules differ in {name!r}; make the same one at each rank, "
                "and keep values that are random or depend on the weights in buffers"
            )
    for tensor in others.values():
        tensor.data = group.message(tensor.detach().cpu()).to(tensor.device)
    weights = [
        (part, name, None if group.rank else parameter.detach())
        for part in module.modules()
        for name, parameter in part.named_parameters(recurse=False)
    ]
    wrapped = wrap(module)
    for part, name, value in weights:
        group.scatter(value, getattr(part, name))
    if not isinstance(wrapped, nn.Module):
        return module
    wrapped.training = module.training  # by which a pretrained module is put into training mode
    return wrapped


def shard_blocks(module: nn.Module, group: RankGroup) -> None:
    """Applies `fully_shard` to each block, and then to the rest. A GPU holds one block in full at a time."""
    mesh = init_device_mesh(group.device.type, (group.size,))
    for part in (*dict.fromkeys(_blocks(module)), module):
        fully_shard(part, mesh=mesh)


def _blocks(module: nn.Module) -> Iterator[nn.Module]:
    """Yields the items of the outermost ModuleLists."""
    for child in module.children():
        if isinstance(module, nn.ModuleList) and not isinstance(child, nn.ModuleList | nn.ModuleDict):
            yield child
        else:
            yield from _blocks(child)
