"""The synthetic example, simulated in this process with a few changes."""

import shutil
from pathlib import Path
from typing import Any

from umbel.job import FederatedJob, load
from umbel.runner.directory import RunDirectory
from umbel.runner.progress import QuietPresenter
from umbel.runner.simulated.simulation import SimulationResult, simulate
from umbel.simulation.executors.machines import ALONE, Machines
from umbel.simulation.settings import SimulationPlan, prepare, read

EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "synthetic"


def example(**spec: Any) -> FederatedJob:
    """Returns the example with three rounds and one evaluation. ``spec``: other fields."""
    job = load(EXAMPLE / "job.yaml")
    rounds = job.spec.rounds.model_copy(update={"total": 3, **spec.pop("rounds", {})})
    return job.model_copy(update={"spec": job.spec.model_copy(update={"rounds": rounds, **spec})})


def plan(job: FederatedJob | None = None, **given: Any) -> SimulationPlan:
    """Returns a plan with 15 million clients, 12 of them in each round."""
    return prepare(job or example(), read(EXAMPLE), {"cohort": 12, **given})


class Notes(QuietPresenter):
    """Collects the messages that a command would print."""

    def __init__(self) -> None:
        self.notes: list[str] = []

    def note(self, text: str) -> None:
        self.notes.append(text)


def run(
    folder: Path, of: SimulationPlan, client: str = "", notes: Notes | None = None, machines: Machines = ALONE
) -> tuple[RunDirectory, SimulationResult]:
    """``client``: the text of a ``client.py`` to use in place of the example's."""
    source = EXAMPLE / "job.yaml"
    if client:
        (folder / "job").mkdir(parents=True)
        (folder / "job/client.py").write_text(client)
        source = shutil.copy(source, folder / "job/job.yaml")
    made = RunDirectory.create(folder / "run", Path(source), {})
    return made, simulate(made, of, notes or Notes(), machines)
