"""The link of a script that runs as several ranks in its silo, as under torchrun. Using this module imports torch.

Each rank gets every task, and only the answers of rank 0 leave the silo. So before a rank answers, all compare where
they stand. At a deadline they stop after the same step, since one would otherwise wait for the others' gradients.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Mapping
from multiprocessing.connection import Connection
from typing import Any, TypeVar

import torch
import torch.distributed as dist

from umbel.frameworks.torch.parallel.group import listen_on_loopback
from umbel.script.errors import ScriptError
from umbel.script.messages import Answer, LoopReached, Nothing, RankPlace, Trained, Validated
from umbel.script.silo_link import SiloLink
from umbel.sdk.device import visible_gpus

T = TypeVar("T")

CALLS = {
    LoopReached: "is in `rounds`",
    bool: "is in `steps`",
    Trained: "is in `exchange`",
    Validated: "is in `report`",
    Nothing: "has left out `report`",
    list: "is in `exchange`, or where a trainer saves or validates",
}
NO_GROUP = (
    "the silo has {} ranks, but the script does not use them; call torch.distributed.init_process_group() before "
    "`rounds` if WORLD_SIZE is set, or ask for one rank"
)
TOLERANCE = 1e-3  # of metrics that each rank has computed by itself, on its own GPU


def find_node(place: RankPlace, gpus: int, environment: Mapping[str, str]) -> tuple[int, int]:
    """Returns the number of this rank's node, and how many ranks that has. ``gpus``: how many the rank sees.

    A node is a group of ranks that see the same devices. So if Slurm shows each rank only its own GPU, each is one.
    """
    counts: list[int] = []
    # Slurm writes 4(x2),3 for two nodes with four tasks and one with three.
    for tasks, nodes in re.findall(r"(\d+)(?:\(x(\d+)\))?", environment.get("SLURM_STEP_TASKS_PER_NODE", "")):
        counts += [int(tasks)] * int(nodes or 1)
    if gpus != 1 and sum(counts) == place.size:
        node = int(environment.get("SLURM_NODEID", 0))
        return node, counts[node]
    ranks_on_node = min(gpus or place.size, place.size)
    return place.rank // ranks_on_node, ranks_on_node


class RankLink(SiloLink):
    """A `SiloLink` whose methods all ranks have to call in the same order. It sets the variables of torchrun."""

    def __init__(self, connection: Connection, place: RankPlace) -> None:
        super().__init__(connection)
        self.ranks = place.size
        self.rank = place.rank
        gpus = visible_gpus()
        self.device = place.local % gpus if gpus else place.local
        self._group = None
        node, ranks_on_node = find_node(place, gpus, os.environ)
        numbers = {"RANK": place.rank, "WORLD_SIZE": place.size, "LOCAL_RANK": self.device, "MASTER_PORT": place.port}
        numbers |= {"GROUP_RANK": node, "LOCAL_WORLD_SIZE": ranks_on_node}
        os.environ["TORCHELASTIC_RUN_ID"] = "umbel"  # by which Lightning prefers these variables to Slurm's
        os.environ.update({name: str(number) for name, number in numbers.items()}, MASTER_ADDR=place.host)
        if not gpus:
            os.environ["ACCELERATE_USE_CPU"] = "true"  # or each rank's Trainer would train alone
        listening = listen_on_loopback(place.host, place.port, place.rank)
        if listening is not None:
            # The script's own store shares this server. It would otherwise listen on all interfaces.
            self._store = dist.TCPStore(
                place.host, place.port, is_master=True, multi_tenant=True, master_listen_fd=listening
            )

    def answer(
        self, answer: Answer, tensors: Iterable[tuple[str, Any]] = (), save: Callable[[], None] | None = None
    ) -> None:
        values: list[float] = []
        if isinstance(answer, LoopReached):
            if not dist.is_initialized() or dist.get_world_size() != self.ranks:
                raise ScriptError(NO_GROUP.format(self.ranks))
            self._group = dist.new_group(backend="gloo")
            values = [answer.examples]
        elif isinstance(answer, Validated):
            values = [answer.examples, *(float(answer.metrics.get(name, 0)) for name in self.task.metrics)]
        rows = self._gathered(type(answer), values)
        if not torch.allclose(rows, rows[0], rtol=TOLERANCE, atol=1e-6, equal_nan=True):
            function = "report"
            if isinstance(answer, LoopReached):
                function = "attach" if answer.has_trainer else "rounds"
            raise ScriptError(f"the ranks give `{function}` different numbers; give each those of the whole silo")
        is_unused = self.rank > 0 and isinstance(answer, Trained) and not self.task.watched
        super().answer(answer, () if is_unused else tensors, save)

    def gather(self, value: T) -> list[T]:
        self._gathered(list, [])
        values = [value] * self.ranks
        if dist.is_initialized():
            dist.all_gather_object(values, value, self._group)
        return values

    def is_stopped(self) -> bool:
        return bool(self._gathered(bool, [super().is_stopped()]).any())

    def _gathered(self, call: type, values: list[float]) -> torch.Tensor:
        """Returns a row of ``values`` for each rank. Raises ScriptError if another rank is in another call."""
        own = torch.zeros(2 + len(self.task.metrics), dtype=torch.float64, device="cpu")
        own[: 1 + len(values)] = own.new_tensor([list(CALLS).index(call), *values])
        rows = [own.clone() for _ in range(self.ranks)]
        if dist.is_initialized():  # a script may destroy its groups before a closing round
            dist.all_gather(rows, own, self._group)
        first, *others = ([*CALLS.values()][int(row[0])] for row in rows)
        for rank, other in enumerate(others, 1):
            if other != first:
                raise ScriptError(f"rank 0 {first}, but rank {rank} {other}; make the same calls at every rank")
        return torch.stack(rows)[:, 1:]
