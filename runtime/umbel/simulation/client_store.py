"""Keeps the states of virtual clients from round to round: in main memory, or in a file without a name."""

import os
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from umbel.core.silo_state import State, from_bytes, to_bytes
from umbel.simulation.clients import ClientError
from umbel.simulation.settings import FILE, SimulationPlan

GB = 1e9


class ClientStore:
    """The states of all virtual clients, such as their private parameters.

    It raises ClientError as soon as the size of one state shows that all together may exceed the settings' limit.

    Args:
        first: The state of every client that has not trained yet.
        folder: The folder for the file, if the states are kept on disk.
        own_first: What replaces ``first`` for some silos, by their names.
    """

    def __init__(
        self, plan: SimulationPlan, first: State, folder: Path, own_first: Mapping[str, State] | None = None
    ) -> None:
        self._file = ScratchFile.create(folder) if plan.settings.client_state.storage == "Disk" else None
        self._plan = plan
        self.first = first
        self._own_first = own_first or {}
        self._states: dict[str, State] = {}
        self._places: dict[str, tuple[int, int]] = {}  # in the file: start and room
        self._end = 0
        self._proposed: dict[str, State] = {}
        self._check_size(first)

    def of(self, silos: Sequence[str]) -> list[State]:
        """Returns one state for each client, or none at all while no client keeps anything."""
        return [self._read(silo) for silo in silos] if self.first or self._states or self._places else []

    def _read(self, silo: str) -> State:
        if self._file is None or silo not in self._places:
            return self._states.get(silo, self._own_first.get(silo, self.first))
        start, room = self._places[silo]
        return from_bytes(os.pread(self._file, room, start))

    def propose(self, silo: str, state: State) -> None:
        """Sets a state. It counts from `commit` on."""
        if state or silo in self._states or silo in self._places:
            if not self._proposed:
                self._check_size(state)
            self._proposed[silo] = {name: array.copy() for name, array in state.items()}  # not views of a whole batch

    def commit(self) -> None:
        self.take(self._proposed.items())
        self.discard()

    def take(self, states: Iterable[tuple[str, State]]) -> None:
        """Sets states that count at once."""
        if self._file is None:
            return self._states.update(states)
        for silo, state in states:
            data = to_bytes(state)
            if self._places.get(silo, (0, 0))[1] < len(data):
                self._places[silo] = (self._end, len(data))
                self._end = self._end + len(data)
            if os.pwrite(self._file, data, self._places[silo][0]) < len(data):
                raise ClientError(f"{FILE}: clientState.storage: the disk is full; free up space in the run's folder")

    def committed(self) -> Iterator[tuple[str, State]]:
        """Yields the state of each client that has one of its own."""
        return ((silo, self._read(silo)) for silo in self._states or self._places)

    def discard(self) -> None:
        self._proposed = {}

    def _check_size(self, state: State) -> None:
        plan = self._plan
        rounds = plan.job.spec.rounds
        settings = plan.settings.client_state
        clients = min(plan.population, plan.evaluators if plan.baseline else rounds.total * (rounds.updates or 0))
        size = clients * sum(array.nbytes for array in state.values()) / GB
        if size > settings.max_gb:
            remedy = "raise it" if settings.storage == "Disk" else "raise it, or set clientState.storage to Disk"
            raise ClientError(
                f"{FILE}: clientState.maxGB: {settings.max_gb:g} is too small, because up to {clients:,} clients keep "
                f"{size:.3g} GB; {remedy}"
            )


class ScratchFile(int):
    """The descriptor of a file without a name, which is closed with this object."""

    @classmethod
    def create(cls, folder: Path) -> ScratchFile:
        with tempfile.TemporaryFile(dir=folder) as file:
            return cls(os.dup(file.fileno()))

    def __del__(self) -> None:
        os.close(self)
