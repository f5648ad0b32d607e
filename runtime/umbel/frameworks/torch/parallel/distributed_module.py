"""Moves the model's values between rank 0's arrays and a module that is spread over all ranks."""

from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np
import torch
from torch.distributed.fsdp import FSDPModule, FullyShardedDataParallel
from torch.distributed.tensor import DTensor

from umbel.frameworks.torch.managed_module import ManagedModule
from umbel.frameworks.torch.parallel.rank_group import RankGroup
from umbel.frameworks.torch.tensors import SHARDED, as_received, as_sent, unwrapped_state_dict
from umbel.sdk.api import ReturnError, Unsupported
from umbel.sdk.context import Context

DIVERGED = (
    "differs between the ranks after training, so they have not averaged its gradients; call the module that is "
    "passed to `train`, not its `.module`, and let `parallel` wrap or shard all of it"
)
SAMPLE_SIZE = 4096  # values of each parameter that the ranks compare


class DistributedModule(ManagedModule):
    """One rank's part of the silo's module. Only rank 0 gets arrays; the others get the same keys with None."""

    def __init__(self, module: torch.nn.Module, group: RankGroup) -> None:
        self._group = group
        self._received: Mapping[str, Any] = {}
        self.shards = [layer for layer in module.modules() if isinstance(layer, FSDPModule)]
        if any(isinstance(layer, FullyShardedDataParallel) for layer in module.modules()):
            raise Unsupported("`parallel` returned the older FullyShardedDataParallel; use fully_shard")
        for name, parameter in module.named_parameters():
            if isinstance(parameter, DTensor) and parameter.device_mesh.size() != group.size:
                raise Unsupported(
                    f"{name!r} is sharded over some of the ranks; pass a mesh of all ranks to fully_shard"
                )
        super().__init__(module)

    def refuse_sharded(self) -> None:
        """Allows the sharding of `parallel`, and refuses any that the script has added."""
        if self.shards != [layer for layer in self._module.modules() if isinstance(layer, FSDPModule)]:
            raise Unsupported(f"the module {SHARDED}")
        for layer in self.shards:  # a forward pass without a backward pass leaves whole parameters in the module
            layer.reshard()

    def _sync_replaced_tensors(self) -> None:
        self.refuse_sharded()
        current = unwrapped_state_dict(self._module)
        for name, original in self._tensors.items():
            if isinstance(original, torch.nn.Parameter) and current.get(name) is not original:
                raise Unsupported(f"the script replaced the parameter {name!r}; with `parallel`, change it in place")
        super()._sync_replaced_tensors()

    def load(self, parameters: Mapping[str, Any], ctx: Context) -> None:
        self._received = parameters
        super().load(parameters, ctx)

    def _load_tensor(self, name: str, array: Any) -> None:
        value = self._convert_and_check(name, array) if self._group.rank == 0 else None
        self._group.scatter(value, self._tensors[name])

    def key_by_tensor(self, arrays: Mapping[str, Any]) -> dict[torch.Tensor, torch.Tensor]:
        """Shards each array like its tensor, so that it can be added to that tensor's gradient."""
        by_tensor = {}
        for name, tensor in self._tensors.items():
            key = self._keys[name]
            if key is not None and key in arrays:
                value = as_received(arrays[key], tensor) if self._group.rank == 0 else None
                by_tensor[tensor] = self._group.scatter(value, torch.empty_like(tensor))
        return by_tensor

    def copy_from(self, trained: torch.nn.Module | Mapping[str, Any], in_place: bool) -> bool:
        if isinstance(trained, Mapping) or set(trained.parameters()) != set(self._module.parameters()):
            raise ReturnError("`train` returned a copy or a state_dict; with `parallel`, train the module in place")
        return False

    def differs_from(self, parameters: Mapping[str, Any]) -> bool:
        self._sync_replaced_tensors()
        # `any` would stop at the first difference, and leave the other ranks waiting in the next gather.
        return sum(not np.array_equal(array, parameters[key]) for key, array in self._gather_arrays()) > 0

    def _arrays_to_send(self) -> dict[str, Any]:
        """Overwrites the received arrays, so that rank 0 needs no further copy of the model."""
        self._require_equal_replicas()
        for key, array in self._gather_arrays():
            self._received[key][...] = array
        return dict(self._received)

    def _gather_arrays(self) -> Iterator[tuple[str, Any]]:
        """Yields the values at rank 0, and nothing at the others. All have to read it to its end."""
        for name, key in self._keys.items():
            if key is not None:
                full = self._group.gather(self._tensors[name])
                if self._group.rank == 0:
                    yield key, self._received_loss_weights.get(key, as_sent(full))

    def _require_equal_replicas(self) -> None:
        """Checks that each replicated parameter is the same at all ranks.

        Raises:
            Unsupported: A parameter differs. Every rank raises this error.
        """
        samples = {
            name: tensor.detach().reshape(-1)[:: max(1, tensor.numel() // SAMPLE_SIZE)].cpu().clone()
            for name, tensor in self._tensors.items()
            if self._keys[name] is not None and name not in self.buffers and not isinstance(tensor, DTensor)
        }
        reference = self._group.broadcast(samples, source=0)
        differing = [name for name in samples if not torch.allclose(samples[name], reference[name], equal_nan=True)]
        for names in filter(None, self._group.all_gather(differing[:1])):
            raise Unsupported(f"{names[0]!r} {DIVERGED}")
