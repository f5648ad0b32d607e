"""Connects the ranks of a client through torch.distributed."""

import io
import os
import socket
import sys
from typing import Any
from urllib.parse import urlsplit

import torch
import torch.distributed as dist
from torch.distributed.tensor import DTensor, distribute_tensor

from umbel.sdk.api import Unsupported
from umbel.sdk.context import Context

LOOPBACK = "127.0.0.1"
BACKENDS = {"cpu": "gloo", "cuda": "cpu:gloo,cuda:nccl", "xpu": "cpu:gloo,xpu:xccl"}


def check_devices(store: dist.Store, rank: int, size: int, device: torch.device) -> None:
    """Checks that each rank has a GPU of its own, or that no rank has a GPU.

    GPUs are compared by UUID, because a scheduler may show different GPUs to the ranks as ``cuda:0``.

    Raises:
        Unsupported: There are fewer GPUs than ranks.
    """
    device_id: object = "cpu"
    if device.type != "cpu":  # older versions of torch know no UUID of Intel's GPUs
        device_id = getattr(getattr(torch, device.type).get_device_properties(device), "uuid", rank)
    store.set(f"umbel/gpu/{rank}", str(device_id))
    device_ids = [store.get(f"umbel/gpu/{other}") for other in range(size)]
    count = len(set(device_ids) - {b"cpu"})
    if 0 < count < size:
        raise Unsupported(
            f"{size} ranks need one GPU each, but they have {count}; request one GPU per rank, or use fewer ranks"
        )


def listen_on_loopback(host: str, port: int, rank: int) -> int | None:
    """Makes ranks on one machine listen only on loopback, where torch would listen on all interfaces. Returns the
    socket for the store of their rank 0."""
    if host != LOOPBACK:
        return None
    for name in ("GLOO_SOCKET_IFNAME", "NCCL_SOCKET_IFNAME"):
        os.environ.setdefault(name, "lo0" if sys.platform == "darwin" else "lo")
    return None if rank else socket.create_server((host, port)).detach()


class RankGroup:
    """The ranks of one client. All of them have to call each method, in the same order.

    It initializes the default process group, and sets the variables that libraries expect from torchrun. Umbel's own
    messages use a second group on the CPU, so they never wait for a GPU.
    """

    def __init__(self, ctx: Context) -> None:
        self.rank = ctx.rank
        self.size = ctx.world_size
        self.device = torch.device(ctx.device)
        address = urlsplit(ctx.rendezvous)
        host = address.hostname or ""
        port = address.port or 0
        os.environ.update(RANK=str(self.rank), WORLD_SIZE=str(self.size), MASTER_ADDR=host, MASTER_PORT=str(port))
        # accelerate takes this for the GPU's number, which is 0 at every rank if Slurm hides the others.
        os.environ["LOCAL_RANK"] = str(ctx.local_rank if self.device.index is None else self.device.index)
        if self.device.type == "cpu":
            os.environ["ACCELERATE_USE_CPU"] = "true"  # or each rank's Trainer would train alone
        else:
            getattr(torch, self.device.type).set_device(self.device)
        if not dist.is_initialized():
            store = self._open_store(host, port)
            check_devices(store, self.rank, self.size, self.device)
            dist.init_process_group(BACKENDS[self.device.type], store=store, rank=self.rank, world_size=self.size)
        self._cpu_group = dist.new_group(backend="gloo")

    def _open_store(self, host: str, port: int) -> dist.Store:
        listen_fd = listen_on_loopback(host, port, self.rank)
        is_master = self.rank == 0
        return dist.TCPStore(host, port, self.size, is_master, dist.default_pg_timeout, master_listen_fd=listen_fd)

    def broadcast_int(self, value: int, source: int = 0) -> int:
        """Returns the ``value`` of the rank ``source`` at every rank."""
        tensor = torch.tensor([int(value)])
        dist.broadcast(tensor, source, self._cpu_group)
        return int(tensor)

    def broadcast(self, value: Any = None, source: int = 0) -> Any:
        """Returns the ``value`` of the rank ``source`` at every rank. It may consist of plain values and tensors.
        Unlike torch's `broadcast_object_list`, this unpickles no code that arrives over the network."""
        # The length goes first, since the receivers have to allocate the buffer.
        if self.rank == source:
            file = io.BytesIO()
            torch.save(value, file)
            self.broadcast_int(file.tell(), source)
            dist.broadcast(torch.frombuffer(file.getbuffer(), dtype=torch.uint8), source, self._cpu_group)
            return value
        data = torch.empty(self.broadcast_int(0, source), dtype=torch.uint8)
        dist.broadcast(data, source, self._cpu_group)
        return torch.load(io.BytesIO(data.numpy().tobytes()), weights_only=True)

    def all_gather(self, value: Any) -> list[Any]:
        """Returns the ``value`` of each rank, in the order of the ranks."""
        return [self.broadcast(value, source) for source in range(self.size)]

    def scatter(self, value: torch.Tensor | None, into: torch.Tensor) -> torch.Tensor:
        """Sets each rank's part of a tensor, and returns the tensor. Only rank 0 needs to have the ``value``."""
        full = torch.empty(into.shape, dtype=into.dtype, device=self.device)
        if self.rank == 0 and value is not None:
            full.copy_(value)
        if isinstance(into, DTensor):
            into.detach().to_local().copy_(distribute_tensor(full, into.device_mesh, into.placements).to_local())
        elif full.numel():
            # A replicated tensor is sent as bytes, since the backends do not support every dtype.
            dist.broadcast(full.view(-1).view(torch.uint8), 0)
            into.detach().copy_(full)
        return into

    def gather(self, tensor: torch.Tensor) -> torch.Tensor:
        """Returns all values of a tensor that may be sharded."""
        moved = tensor.detach().to(self.device)
        return moved.full_tensor() if isinstance(moved, DTensor) else moved
