"""Makes the module at each rank, and wraps or shards it."""

from collections.abc import Callable, Iterator
from itertools import zip_longest

from torch import Tensor, nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

from umbel.frameworks.torch.empty_module import named_attributes, non_parameter_tensors
from umbel.frameworks.torch.parallel.rank_group import RankGroup
from umbel.sdk.api import Unsupported


def _is_numeric(value: object) -> bool:
    """Whether this is a number, or a list or tuple of numbers."""
    return all(map(_is_numeric, value)) if isinstance(value, list | tuple) and value else type(value) in (int, float)


def distribute_module(module: nn.Module, wrap: Callable[[nn.Module], object], group: RankGroup) -> nn.Module:
    """Returns the wrapped or sharded module, with the values of rank 0. The job's model does not replace them all:
    frozen weights stay, and a trainer may keep the factory's weights as its reference."""
    buffers = non_parameter_tensors(module)
    _require_same_module(module, buffers, group)
    # Only rank 0 has loaded the buffers.
    for tensor in buffers.values():
        tensor.data = group.broadcast(tensor.detach().cpu(), source=0).to(tensor.device)
    # Sharding replaces the parameters, so rank 0 holds on to the full values, and scatters them afterwards.
    full_weights = []
    for layer in module.modules():
        for name, parameter in layer.named_parameters(recurse=False):
            full_weights.append((layer, name, parameter.detach() if group.rank == 0 else None))
    wrapped = wrap(module)
    for layer, name, value in full_weights:
        group.scatter(value, getattr(layer, name))
    if not isinstance(wrapped, nn.Module):  # it was sharded in place
        return module
    wrapped.training = module.training  # `in_training_mode` reads this flag of the outermost module
    return wrapped


def _require_same_module(module: nn.Module, buffers: dict[str, Tensor], group: RankGroup) -> None:
    """Checks that the modules of all ranks agree in their tensors' names, shapes and types, and in numeric attributes.

    Raises:
        Unsupported: The modules differ.
    """
    tensors = (*module.named_parameters(), *buffers.items())
    description = [f"{name} {tuple(tensor.shape)} {tensor.dtype} {tensor.requires_grad}" for name, tensor in tensors]
    # A number differs at a rank without weights, if the factory draws it or computes it from them.
    description += [f"{name} {value}" for name, value in named_attributes(module).items() if _is_numeric(value)]
    for line_by_rank in zip_longest(*group.all_gather(description)):
        if len(set(line_by_rank)) > 1:
            name = next(filter(None, line_by_rank)).split()[0]
            raise Unsupported(
                f"the ranks' modules differ in {name!r}; build the same module on every rank, and keep values that "
                "are random or depend on the weights in buffers"
            )


def shard_blocks(module: nn.Module, group: RankGroup) -> None:
    """Applies `fully_shard` to each block, and then to the rest. A GPU holds one block in full at a time."""
    mesh = init_device_mesh(group.device.type, (group.size,))
    distinct_blocks = dict.fromkeys(_find_blocks(module))  # a model may use one block several times
    for block in (*distinct_blocks, module):
        fully_shard(block, mesh=mesh)


def _find_blocks(module: nn.Module) -> Iterator[nn.Module]:
    """Yields the items of the outermost ModuleLists."""
    for child in module.children():
        if isinstance(module, nn.ModuleList) and not isinstance(child, nn.ModuleList | nn.ModuleDict):
            yield child
        else:
            yield from _find_blocks(child)
