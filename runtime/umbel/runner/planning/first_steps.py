"""Trains the first steps of a job for ``--try-train``, because some refusals and notices show only when `train` runs.

A simulation's clients do the training, so the messages are those of a job. It changes the script's variables, so no job
may use this process afterward.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from umbel.client.client_code import ClientCode
from umbel.client.roles import JobCode
from umbel.core.caller import METRIC, UNCHANGED
from umbel.core.task_batch import JoinedJob
from umbel.errors import CliError, UmbelError
from umbel.frameworks.common.adapter import MISCOUNTED
from umbel.job import FederatedJob
from umbel.runner.tables import Tables
from umbel.sdk.api import Client, Unsuitable
from umbel.sdk.step_counter import NO_PLAN, TRIAL_STEPS, StepCounter
from umbel.simulation.clients import ClientError
from umbel.simulation.create_simulator import create_simulator
from umbel.simulation.executors.machines import Machines
from umbel.simulation.one_by_one import OneByOne
from umbel.simulation.settings import SimulationPlan, prepare
from umbel.simulation.simulator import Simulator

SECONDS = 10  # after which a silo stops before its TRIAL_STEPS
OF_A_CUT = (NO_PLAN.about, MISCOUNTED.about, UNCHANGED)  # notices that stopping early may cause
NOT_TRIED = "`train` was not tried"


class BriefClients(OneByOne):
    """Virtual clients that stop after a few steps. ``last`` has the steps of the latest call."""

    last = StepCounter()

    def count(self, silos: Sequence[str]) -> list[int]:
        """No update is weighted, so the data of the silos that do not train stay unloaded."""
        return [max(1, self.plan.job.spec.privacy.min_examples)] * len(silos)

    def make_counter(self, share: float) -> StepCounter:
        counter = StepCounter()
        self.last = counter
        end = time.monotonic() + SECONDS
        counter.is_time_up = lambda: counter.done >= (TRIAL_STEPS if time.monotonic() < end else 1)
        return counter

    def remark(self, silo: str, kind: str, text: str, about: str) -> None:
        if not (self.last.stopped and (kind == METRIC or about in OF_A_CUT)):
            super().remark(silo, kind, text, about)


class BriefMachines(Machines):
    """This process, with `BriefClients`."""

    def clients(self, code: JobCode, plan: SimulationPlan, job: JoinedJob, folder: Path) -> OneByOne:
        assert code.client is not None, "only a client of `federate` is tried"
        return BriefClients(code.client, plan, job)


def first_steps(
    app: Client, job: FederatedJob, data: Mapping[str, Path], scratch: Path, tables: Tables | None = None
) -> Iterator[str]:
    """Yields the notices and faults of two silos. Raises CliError if no silo could train, whatever its data.

    The second silo shows what the silos of a simulation would share.
    """
    try:
        given = {"data": data, "tables": {name: table for name, table in (tables or {}).items() if name in data}}
        simulator = create_simulator(ClientCode(app), prepare(job, {}, given), scratch, lambda _: None, BriefMachines())
    except UmbelError as error:
        yield f"{NOT_TRIED}: {' '.join(str(error).split())}"
        return
    assert isinstance(simulator, Simulator)
    clients = simulator.clients
    assert isinstance(clients, BriefClients)
    yield f"A trial of `train`, with at most {TRIAL_STEPS} steps:"
    for place, silo in enumerate([name for name in clients.plan.names if name not in job.spec.test_silos][:2]):
        try:
            trained = clients.train(replace(simulator.newest_for(silo), round=1, shares=[1.0]))
        except ClientError as error:
            if not place and isinstance(error.__cause__, Unsuitable):
                raise CliError(f"{silo}: {error}") from error
            yield f"  warning: a simulation would end at {silo}: {error}"
            return
        yield f"  warning: {silo} would decline: {trained.failed[0]}" if trained.failed else f"  {silo} has trained"
        yield from (f"  notice: {remark}" for remark in trained.remarks)
