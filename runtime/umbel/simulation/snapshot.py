"""The files in which a simulation keeps its state, in a format that later releases can read.

A simulation is saved at the moment at which a server writes its checkpoint: a round is committed, and not yet
evaluated. It saves what a server saves. To give the same result as without the interruption, it adds the virtual clock,
the resting devices, the trainings that are under way and the clients' states.

The files hold data only, and no name of a class or an attribute. A key that is added needs a default when it is read.
Any other change needs a new `FORMAT`, and a reader for the old one. `tests/released/simulations` has samples.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from umbel.core.silo_state import State, from_bytes, to_bytes
from umbel.core.task_batch import Bytes
from umbel.server.storage import tensors
from umbel.tensors.layout import Array, Layout

FORMAT = 1
FILES = ("state.json", "model.safetensors", "arrays.safetensors", "client-states")
VALUES, MODEL, ARRAYS, CLIENTS = FILES


@dataclass
class Snapshot:
    """The state of a simulation after a committed round.

    Attributes:
        values: Everything that JSON can hold.
        arrays: The other arrays beside the model. The first part of a name says whose it is, as in ``server/moment``.
        clients: The state of each client that has one. All together may not fit into memory.
    """

    layout: Layout
    model: Bytes
    values: Mapping[str, Any]
    arrays: Mapping[str, Array] = field(default_factory=dict)
    clients: Iterable[tuple[str, State]] = ()

    def arrays_of(self, part: str) -> dict[str, Array]:
        """Returns the arrays that `named` has given to this part."""
        prefix = f"{part}/"
        return {name.removeprefix(prefix): array for name, array in self.arrays.items() if name.startswith(prefix)}


Saver = Callable[[Callable[[], Snapshot]], None]  # asks for a snapshot only if one is due


def named(part: str, arrays: Mapping[str, Array]) -> dict[str, Array]:
    return {f"{part}/{name}": array for name, array in arrays.items()}


def write(folder: Path, snapshot: Snapshot) -> None:
    """Writes the snapshot's files into an existing folder.

    Raises:
        OSError: A file cannot be written.
        ValueError: An array is not numeric.
    """
    (folder / VALUES).write_text(json.dumps(snapshot.values, default=lambda number: number.item()))
    tensors.write_model(folder / MODEL, snapshot.layout, snapshot.model)
    tensors.write_arrays(folder / ARRAYS, snapshot.arrays)
    with (folder / CLIENTS).open("wb") as file:
        for silo, state in snapshot.clients:
            data = to_bytes(state)
            file.writelines([json.dumps([silo, len(data)]).encode(), b"\n", data])


def read(folder: Path) -> Snapshot:
    layout, model = tensors.read_model(folder / MODEL)
    values = json.loads((folder / VALUES).read_text())
    return Snapshot(layout, model, values, tensors.read_arrays(folder / ARRAYS), _states_in(folder / CLIENTS))


def _states_in(path: Path) -> Iterator[tuple[str, State]]:
    with path.open("rb") as file:
        while line := file.readline():
            silo, length = json.loads(line)
            yield silo, from_bytes(file.read(length))
