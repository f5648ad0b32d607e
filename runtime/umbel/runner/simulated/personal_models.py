"""Writes the models of the clients that ``clientState.write`` names, where `umbel run` leaves those of real silos."""

from umbel.client.storage.best_personal import BEST
from umbel.client.storage.tensor_files import write_tensors
from umbel.runner.directory import RunDirectory
from umbel.sdk.api import Client
from umbel.sdk.data_names import file_metadata
from umbel.server.storage.tensors import write_model
from umbel.simulation.baselines import Baseline, LocalBaseline
from umbel.simulation.clients import Clients
from umbel.simulation.one_by_one import OneByOne
from umbel.simulation.simulator import Simulator
from umbel.tensors.layout import FILE_METADATA

LAST = "model.safetensors"


class PersonalModels:
    """The writer of single clients' models. The local baseline also writes those of the manifest's silos."""

    def __init__(self, run: RunDirectory, app: Client | None, clients: Clients) -> None:
        self._run = run
        self._names = clients.plan.settings.client_state.write
        self._local: OneByOne | None = None
        if self._names and app:  # the clients may train in other processes, but their state is in this one
            self._local = OneByOne(app, clients.plan, clients.job)
        elif self._names and isinstance(clients, OneByOne):
            self._local = clients

    def write_last(self, simulator: Simulator | Baseline) -> None:
        self._write(simulator, LAST)

    def write_best(self, simulator: Simulator | Baseline) -> None:
        """Call it while the simulator's newest round is the best one."""
        if isinstance(simulator, LocalBaseline) or (self._local is not None and self._local.has_own_models):
            self._write(simulator, BEST)

    def _write(self, simulator: Simulator | Baseline, file: str) -> None:
        if isinstance(simulator, LocalBaseline):
            self._write_local(simulator, file)
        if self._local is None or not isinstance(simulator, Simulator):
            return
        metadata = {**FILE_METADATA, "job_uid": self._run.facts.uid, "round": str(simulator.version)}
        metadata |= file_metadata(self._local.plan.config.common)
        for name in self._names:
            folder = self._run.silo_state(name)
            folder.mkdir(parents=True, exist_ok=True)
            write_tensors(folder / file, self._local.own_model(simulator.newest_for(name)), metadata)

    def _write_local(self, baseline: LocalBaseline, file: str) -> None:
        plan = baseline.plan
        for name in baseline.panel:
            if name in plan.silos or name in self._names:
                folder = self._run.silo_state(name)
                folder.mkdir(parents=True, exist_ok=True)
                model = baseline.start_of([name])[0]
                write_model(folder / file, baseline.layout, model, file_metadata(plan.config.common))
