"""The process of `umbel agent try`: trains one silo's part of a job alone, on the silo's own data.

It is the simulation's baseline `local` with this silo as its only one. A short trial is its first round, stopped after
as many steps as a preflight. The process makes no connection, and writes only into its own state directory.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
import signal
import sys
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from umbel.client import loader
from umbel.client.environment import gpus, variables, workdir
from umbel.client.scripts.client import ScriptClient
from umbel.client.scripts.process import LOG
from umbel.common import exit_codes, job_code, table_variable, trial_messages
from umbel.common.processes import lifeline
from umbel.common.script_command import ScriptCommand
from umbel.common.trial_messages import TrialRequest
from umbel.core.task_batch import FailedCall, JoinedJob
from umbel.errors import UmbelError
from umbel.job import Model
from umbel.manifest.read import parse
from umbel.runner.planning.first_steps import BriefClients
from umbel.runner.simulated.preparation import prepared
from umbel.sdk.api import Client
from umbel.sdk.many import ManyClients
from umbel.sdk.step_counter import TRIAL_STEPS, StepCounter
from umbel.simulation.baselines import Baseline
from umbel.simulation.batched import BatchedClients
from umbel.simulation.clients import ClientError
from umbel.simulation.create_simulator import create_simulator
from umbel.simulation.executors.executor import clients_of
from umbel.simulation.executors.machines import Machines
from umbel.simulation.one_by_one import OneByOne
from umbel.simulation.scripts import ScriptedSilos
from umbel.simulation.settings import SimulationPlan, prepare

FOLLOW_SECONDS = 0.1
MAX_STATE_GB = 10**5  # a simulation limits the states of its many clients; a trial has one, and the silo's ceilings

Evaluation = tuple[int, Mapping[str, float]]  # the round, and its metrics


class FailedWhenStopped(ClientError):
    """The error of code that has failed after the trial had cut its training short."""


class TrialClients(OneByOne):
    """The silo of a trial. Its notices are printed, and the first failure of its code ends the trial."""

    def remark(self, silo: str, kind: str, text: str, about: str) -> None:
        super().remark(silo, kind, text, about)
        while self._remarks:
            _say(f"notice: {self._remarks.pop()}")

    def handle_error(self, method: str, error: BaseException) -> FailedCall:
        call = super().handle_error(method, error)
        if call.failure is not None:
            raise ClientError(f"the job's code has failed: {call}")
        return call


class BriefTrialClients(TrialClients, BriefClients):
    """The silo of a short trial."""

    count = OneByOne.count

    def make_counter(self, share: float) -> StepCounter:
        counter = super().make_counter(share)
        counter.most_steps = TRIAL_STEPS  # for a script, whose own process counts
        return counter

    def handle_error(self, method: str, error: BaseException) -> FailedCall:
        try:
            return super().handle_error(method, error)
        except ClientError as failure:
            if method == "fit" and self.last.stopped:
                raise FailedWhenStopped(str(failure)) from None
            raise


class TrialScript(TrialClients, ScriptedSilos):
    """The silo of a trial, with a script."""


class BriefTrialScript(BriefTrialClients, ScriptedSilos):
    """The silo of a short trial, with a script."""


class TrialBatch(TrialClients, BatchedClients):
    """The silo of a trial, with a client that `umbel compare` trains in batches."""


@dataclass(frozen=True)
class TrialMachines(Machines):
    """This process, with the clients of a trial."""

    brief: bool = False

    def clients(self, app: Client, plan: SimulationPlan, job: JoinedJob, folder: Path) -> OneByOne:
        if isinstance(app, ScriptClient):
            return (BriefTrialScript if self.brief else TrialScript)(app, plan, job)
        if self.brief:
            return BriefTrialClients(app, plan, job)
        if isinstance(app, ManyClients) and clients_of(app, plan, job).batched:
            return TrialBatch(app, plan, job)
        return TrialClients(app, plan, job)


def plan_alone(request: TrialRequest, table: Mapping[str, object]) -> SimulationPlan:
    """Plans the whole job, so that it gets the same defaults, and then leaves out the other silos. Raises JobError."""
    job = parse(request.manifest)
    job = job.model_copy(update={"spec": job.spec.model_copy(update={"suspend": False})})
    silo = next(silo for silo in job.spec.silos if silo.name == request.silo)
    settings: dict[str, object] = {"clientState": {"maxGB": MAX_STATE_GB}}
    if request.data is not None:
        settings |= {"data": {silo.dataset: request.data}, "tables": {silo.dataset: table} if table else {}}
    plan = prepare(job, {}, settings)
    spec = plan.job.spec
    if silo.role == "Evaluate":
        _say("in the job this silo only evaluates; in the trial it trains as well")
    if spec.privacy.differential_privacy is not None:
        _say("the trial trains without the job's differential privacy, since nothing leaves the silo")
    folder = job_code.job_folder(spec.app.reference, request.paths)
    evaluates_every = spec.evaluation.every_rounds if request.train else min(1, spec.evaluation.every_rounds)
    alone = {
        "silos": tuple(each.model_copy(update={"role": "Train"}) for each in spec.silos if each.name == silo.name),
        "privacy": spec.privacy.model_copy(update={"min_cohort": 1}),
        "model": _with_initial_file_in(folder, spec.model),
        "evaluation": spec.evaluation.model_copy(update={"every_rounds": evaluates_every}),
    }
    job = plan.job.model_copy(update={"spec": spec.model_copy(update=alone)})
    names = (silo.name,)
    return replace(
        plan, job=job, population=1, evaluators=1, silos={silo.name: silo.dataset}, names=names, baseline="local"
    )


def _with_initial_file_in(folder: Path | None, model: Model) -> Model:
    """A relative spec.model.initial.uri begins in the job's folder, and a trial has another working directory."""
    if folder is None or model.initial.uri is None or not os.path.exists(folder / model.initial.uri):
        return model
    initial = model.initial.model_copy(update={"uri": str(folder / model.initial.uri)})
    return model.model_copy(update={"initial": initial})


def run_trial(request: TrialRequest) -> list[Evaluation]:
    """Raises UmbelError."""
    state = Path(request.state)
    os.environ.update(variables.from_files(request.secret_env))
    plan = plan_alone(request, table_variable.decode(os.environ))
    spec = plan.job.spec
    folder = job_code.job_folder(spec.app.reference, request.paths)
    if folder and ScriptCommand.of(spec.app.reference) and Path.cwd() == state.resolve():
        os.environ.setdefault(workdir.SOURCE, str(folder))  # as for a client without a container
    sys.path[:0] = request.paths
    script_log = state / "silos" / request.silo / "state" / LOG
    with workdir.provided(state, alone=True) as own_directory, _showing(script_log):
        workdir.enter(own_directory)
        if spec.prepare is not None and not spec.prepare.from_model:
            _say("spec.prepare: this silo prepares from its own rows; in the job, the rows of all silos count")
        plan = prepared(plan, state, str(folder or state), _say)
        app = loader.load(spec.app.reference, request.paths)
        if not isinstance(app, ScriptClient):
            gpus.check(state)
        if request.train:
            return list(_train(app, plan, state, brief=False))
        try:
            return list(_train(app, plan, state, brief=True, last_round=1))
        except FailedWhenStopped:  # some code fails only because it is stopped early, as on an epoch without batches
            _say("training the first round again, without an early stop")
            return list(_train(app, plan, state, brief=False, last_round=1))


def _train(
    app: Client, plan: SimulationPlan, state: Path, *, brief: bool, last_round: int | None = None
) -> Iterator[Evaluation]:
    """Prints a line for each round, and yields the evaluations."""
    baseline = create_simulator(app, plan, state, _say, TrialMachines(brief=brief))
    assert isinstance(baseline, Baseline)
    with contextlib.closing(baseline.clients):
        if not baseline.panel:
            raise ClientError(f"the job's code finds no examples in the dataset {plan.dataset_of(plan.names[0])}")
        examples = baseline.clients.count(plan.names)[0]
        _say(f"{examples} examples")
        min_examples = plan.job.spec.privacy.min_examples
        if examples < min_examples:
            _say(
                f"notice: that is fewer than minExamples ({min_examples}), which counts a round's silos together; "
                "it does not keep this silo from training"
            )
        total = "" if plan.job.spec.app.script or last_round else f"/{plan.job.spec.rounds.total}"
        for record in baseline.run():
            measured = baseline.measured[0] if record.evaluation and baseline.measured else {}
            metrics = {name: float(value) for name, value in measured.items()}
            values = (f"{name} {value:.4g}" for name, value in metrics.items())
            _say("   ".join([f"round {record.round}{total}", *values]))
            if metrics:
                yield record.round, {name: value for name, value in metrics.items() if math.isfinite(value)}
            if record.round == last_round:
                return


def _say(text: str) -> None:
    print(text, flush=True)


@contextlib.contextmanager
def _showing(log: Path) -> Iterator[None]:
    """Prints what is appended to this file, to which a simulation sends the output of a script."""
    log.parent.mkdir(parents=True)
    log.touch()
    ended = threading.Event()

    def follow() -> None:
        with log.open("rb") as file:
            is_last = False
            while not is_last:
                is_last = ended.wait(FOLLOW_SECONDS)
                sys.stdout.buffer.write(file.read())
                sys.stdout.flush()

    follower = threading.Thread(target=follow, daemon=True)
    follower.start()
    try:
        yield
    finally:
        ended.set()
        follower.join()


def main() -> int:
    lifeline.hold()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    logging.basicConfig(format="%(message)s", level=logging.INFO)
    try:
        evaluations = run_trial(TrialRequest.decode(os.environ.pop(trial_messages.VARIABLE)))
    except KeyboardInterrupt:
        return exit_codes.INTERRUPTED
    except UmbelError as error:
        if isinstance(error, loader.LoadError):
            loader.print_cause(error)
        print(f"umbel: {error}", file=sys.stderr)
        return exit_codes.FAILED
    _say(trial_messages.result_line(evaluations))
    return exit_codes.DONE


if __name__ == "__main__":
    sys.exit(main())
