"""A journey's expected result, from a simulation in which nothing is interrupted."""

from . import datasets
from .backend import Ending
from .cache_keys import reference_key
from .local import Simulation
from .table import Journey

_results: dict[str, tuple[Ending, str]] = {}  # each with the simulation's output, by `reference_key`


class Expected:
    """Starts the simulation in the background, unless an earlier journey has simulated the same inputs."""

    def __init__(self, journey: Journey, simulation: Simulation) -> None:
        datasets.write(simulation.data, simulation.silos)
        if journey.lacks_a_silo:
            datasets.spoil(simulation.data / simulation.silos[-1], journey.code)
        manifest = journey.reference(simulation.silos)
        self._simulation = simulation
        self._key = reference_key(manifest, simulation.data)
        if self._key not in _results:
            simulation.start(manifest)

    def ending(self) -> Ending:
        if self._key not in _results:
            _results[self._key] = self._simulation.ending(), self._simulation.story()
        return _results[self._key][0]

    def story(self) -> str:
        return _results[self._key][1] if self._key in _results else self._simulation.story()
