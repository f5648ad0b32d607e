"""Where the virtual clients of a simulation train: in this process, in several ones, or on a Dask cluster."""

from dataclasses import dataclass
from pathlib import Path

from umbel.client.roles import JobCode
from umbel.core.task_batch import JoinedJob
from umbel.simulation.clients import ClientError
from umbel.simulation.executors.executor import WorkerSetup, clients_of
from umbel.simulation.executors.remote_clients import DivisionRules, RemoteClients
from umbel.simulation.one_by_one import OneByOne
from umbel.simulation.scripted_silos import ScriptedSilos
from umbel.simulation.settings import SimulationPlan


@dataclass(frozen=True)
class Machines:
    """The processes in which a simulation trains its clients.

    Attributes:
        workers: The number of processes on this machine.
        dask: The address of a Dask scheduler, whose workers then train instead.
        source: The folder with the client's module.
        log: The file for exceptions of the user's code.
        restarts_scripts: See `ScriptSettings.restarts`.
    """

    workers: int = 1
    dask: str = ""
    source: str = ""
    log: str = ""
    restarts_scripts: bool = False

    def clients(self, code: JobCode, plan: SimulationPlan, job: JoinedJob, folder: Path) -> OneByOne | RemoteClients:
        """Starts the virtual clients. Local workers get their working directories in ``folder``. Raises ClientError."""
        here = code.apply(
            to_client=lambda app: clients_of(app, plan, job),
            to_script=lambda script: ScriptedSilos(script, plan, job, restarts=self.restarts_scripts),
        )
        setup = WorkerSetup(plan, job, self.source, self.log)
        alone = not here.batched
        division = DivisionRules(here.batch, free=alone, by_silo=alone and bool(plan.silos))
        if self.dask:
            try:
                from umbel.simulation.executors.on_dask import OnDask
            except ImportError as error:
                raise ClientError(f"a Dask cluster needs `pip install distributed` ({error})") from error

            return OnDask(setup, self.dask, division)
        if self.workers > 1:
            from umbel.simulation.executors.workers import Workers

            return Workers(setup, self.workers, division, folder)
        return here


ALONE = Machines()


def chosen(workers: int, engine: str | None) -> Machines:
    """Returns the machines that the options name. ``engine`` is the URL of a Dask scheduler, or None.

    Raises ValueError, whose text says what is wrong.
    """
    if engine is None:
        return Machines(workers)
    scheme, separator, address = engine.partition("://")
    if scheme != "dask" or not separator or not address:
        raise ValueError(f"{engine!r} is not a valid Dask scheduler address; use a value like dask://host:8786")
    if workers != 1:
        raise ValueError("the cluster has its own workers; omit --workers, or omit --engine")
    return Machines(dask=f"tcp://{address}")
