"""The link of a script that runs as several ranks in its silo, as under torchrun. Using this module imports torch.

Each rank gets every task, and only the answers of rank 0 leave the silo. So before a rank answers, all check that
they are in the same call. At a deadline they stop after the same step, since one would otherwise wait for the others'
gradients.
"""

import os
import re
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import Any

import torch
import torch.distributed as dist

from umbel.frameworks.torch.parallel.rank_group import listen_on_loopback
from umbel.script.client_link import ClientLink
from umbel.script.connection import ScriptConnection
from umbel.script.errors import ScriptError
from umbel.script.messages import Answer, LoopReached, Nothing, RankPlace, Trained, Validated
from umbel.sdk.device import visible_gpus


class RankCall(Enum):
    """The call in which a rank waits for the others, in the words of an error message."""

    ROUNDS = "is in `rounds`"
    STEPS = "is in `steps`"
    EXCHANGE = "is in `exchange`"
    REPORT = "is in `report`"
    NO_REPORT = "has skipped `report`"
    GATHER = "is in `exchange`, or where a trainer saves or validates"


CALLS = list(RankCall)  # the ranks send each other indices into this list
CALL_BY_ANSWER = {
    LoopReached: RankCall.ROUNDS,
    Trained: RankCall.EXCHANGE,
    Validated: RankCall.REPORT,
    Nothing: RankCall.NO_REPORT,
}
NO_GROUP = (
    "the silo has {} ranks, but the script does not use them; call torch.distributed.init_process_group() before "
    "`rounds` if WORLD_SIZE is set, or ask for one rank"
)
TOLERANCE = 1e-3  # of metrics that each rank has computed by itself, on its own GPU


def find_node(place: RankPlace, gpus: int, environment: Mapping[str, str]) -> tuple[int, int]:
    """Returns the number of this rank's node, and how many ranks that node has.

    A node is a group of ranks that see the same devices. So if Slurm shows each rank only its own GPU, each rank is a
    node.

    Args:
        gpus: The number of GPUs that this rank sees.
    """
    tasks_by_node: list[int] = []
    # Slurm writes 4(x2),3 for two nodes with four tasks and one with three.
    for tasks, nodes in re.findall(r"(\d+)(?:\(x(\d+)\))?", environment.get("SLURM_STEP_TASKS_PER_NODE", "")):
        tasks_by_node += [int(tasks)] * int(nodes or 1)
    if gpus != 1 and sum(tasks_by_node) == place.size:
        node = int(environment.get("SLURM_NODEID", 0))
        return node, tasks_by_node[node]
    # Otherwise a node has one rank for each GPU, or all ranks if there is no GPU.
    ranks_on_node = min(gpus or place.size, place.size)
    return place.rank // ranks_on_node, ranks_on_node


class RankLink(ClientLink):
    """A `ClientLink` whose methods all ranks have to call in the same order. It sets the variables of torchrun."""

    def __init__(self, connection: ScriptConnection, place: RankPlace) -> None:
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
        listen_fd = listen_on_loopback(place.host, place.port, place.rank)
        if listen_fd is not None:
            # The script's own store shares this server. It would otherwise listen on all interfaces.
            self._store = dist.TCPStore(
                place.host, place.port, is_master=True, multi_tenant=True, master_listen_fd=listen_fd
            )

    def answer(
        self, answer: Answer, tensors: Iterable[tuple[str, Any]] = (), save: Callable[[], None] | None = None
    ) -> None:
        values: list[float] = []  # the numbers on which all ranks have to agree
        if isinstance(answer, LoopReached):
            if not dist.is_initialized() or dist.get_world_size() != self.ranks:
                raise ScriptError(NO_GROUP.format(self.ranks))
            # A group of our own works on the CPU, and does not mix with the script's collective calls.
            self._group = dist.new_group(backend="gloo")
            values = [answer.examples]
        elif isinstance(answer, Validated):
            values = [answer.examples, *(float(answer.metrics.get(name, 0)) for name in self.task.job.metrics)]
        rows = self._all_gather(CALL_BY_ANSWER[type(answer)], values)
        if not torch.allclose(rows, rows[0], rtol=TOLERANCE, atol=1e-6, equal_nan=True):
            function = "report"
            if isinstance(answer, LoopReached):
                function = "attach" if answer.has_trainer else "rounds"
            raise ScriptError(
                f"the ranks pass different values to `{function}`; pass the whole silo's values on every rank"
            )
        # Only the weights of rank 0 leave the silo. The others' are needed only for a strategy's client-side logic.
        is_unused = self.rank > 0 and isinstance(answer, Trained) and not self.task.watched
        super().answer(answer, () if is_unused else tensors, save)

    def gather[T](self, value: T) -> list[T]:
        self._all_gather(RankCall.GATHER, [])  # a rank in another call gives an error here, and no deadlock below
        values = [value] * self.ranks
        if dist.is_initialized():
            dist.all_gather_object(values, value, self._group)
        return values

    def is_stopped(self) -> bool:
        return bool(self._all_gather(RankCall.STEPS, [super().is_stopped()]).any())

    def _all_gather(self, call: RankCall, values: list[float]) -> torch.Tensor:
        """Returns a row of ``values`` for each rank. Raises ScriptError if another rank is in another call."""
        # Every call sends a row of the same length, so that different calls still match as collectives. It has the
        # call's index, and room for a number of examples and all metrics.
        local_row = torch.zeros(2 + len(self.task.job.metrics), dtype=torch.float64, device="cpu")
        local_row[: 1 + len(values)] = local_row.new_tensor([CALLS.index(call), *values])
        rows = [local_row.clone() for _ in range(self.ranks)]
        if dist.is_initialized():  # a script may destroy its groups before a closing round
            dist.all_gather(rows, local_row, self._group)
        first, *others = (CALLS[int(row[0])].value for row in rows)
        for rank, other in enumerate(others, 1):
            if other != first:
                raise ScriptError(f"rank 0 {first}, but rank {rank} {other}; make the same calls on every rank")
        return torch.stack(rows)[:, 1:]
