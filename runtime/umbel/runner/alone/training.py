"""Trains one silo alone. That is the simulation's baseline `local`, with this silo as its only one."""

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from umbel.client.roles import JobCode
from umbel.common.contracts.gain_baselines import BEST_ALONE, BaselineMetrics, MetricExtremes
from umbel.core.evaluation_sums import describe_evaluation
from umbel.core.task_batch import FailedCall, JoinedJob
from umbel.runner.planning.first_steps import BriefClients
from umbel.sdk.api import Client
from umbel.sdk.many import ManyClients
from umbel.sdk.step_counter import TRIAL_STEPS, StepCounter
from umbel.simulation.baselines import LocalBaseline
from umbel.simulation.batched_clients import BatchedClients
from umbel.simulation.clients import ClientError
from umbel.simulation.create_simulator import create_simulator
from umbel.simulation.executors.executor import clients_of
from umbel.simulation.executors.machines import Machines
from umbel.simulation.one_by_one import OneByOne
from umbel.simulation.scripted_silos import ScriptedSilos
from umbel.simulation.settings import SimulationPlan

Evaluation = tuple[int, Mapping[str, float]]  # the round, and its metrics


class FailedWhenStopped(ClientError):
    """The error of code that has failed after the trial had cut its training short."""


class TrialClients(OneByOne):
    """The silo of a trial. Its notices are printed, and the first failure of its code ends the trial."""

    def remark(self, silo: str, kind: str, text: str, about: str) -> None:
        super().remark(silo, kind, text, about)
        while self._remarks:
            say(f"notice: {self._remarks.pop()}")

    def handle_error(self, method: str, error: BaseException) -> FailedCall:
        call = super().handle_error(method, error)
        if call.failure is not None:
            raise ClientError(f"the job's code failed: {call}")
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

    is_trial = True


class BriefTrialScript(BriefTrialClients, ScriptedSilos):
    """The silo of a short trial, with a script."""

    is_trial = True


class TrialBatch(TrialClients, BatchedClients):
    """The silo of a trial, with a client that `umbel compare` trains in batches."""


@dataclass(frozen=True)
class TrialMachines(Machines):
    """This process, with the clients of a trial."""

    brief: bool = False

    def clients(self, code: JobCode, plan: SimulationPlan, job: JoinedJob, folder: Path) -> OneByOne:
        return code.apply(
            to_client=lambda app: self._choose_clients(app, plan, job),
            to_script=lambda script: (BriefTrialScript if self.brief else TrialScript)(script, plan, job),
        )

    def _choose_clients(self, app: Client, plan: SimulationPlan, job: JoinedJob) -> OneByOne:
        if self.brief:
            return BriefTrialClients(app, plan, job)
        if isinstance(app, ManyClients) and clients_of(app, plan, job).batched:
            return TrialBatch(app, plan, job)
        return TrialClients(app, plan, job)


@dataclass
class AloneTraining:
    """The result of training one silo alone.

    Attributes:
        examples: The number of training examples.
        of_trained: The evaluations after round 0. They have no data digest.
    """

    baseline: LocalBaseline
    examples: int
    evaluations: list[Evaluation] = field(default_factory=list)
    of_trained: list[BaselineMetrics] = field(default_factory=list)

    @property
    def last(self) -> BaselineMetrics:
        return self.of_trained[-1] if self.of_trained else BaselineMetrics("", 0, {})

    @property
    def extremes(self) -> MetricExtremes:
        """A job is compared on the held-out examples of the last round, so a round with others does not count."""
        extremes = MetricExtremes()
        for evaluation in self.of_trained:
            if evaluation.has_rows_of(self.last):
                extremes = extremes.add_round(evaluation.metrics, evaluation.withheld)
        return extremes


def leave_others_out(plan: SimulationPlan, name: str, **changes: object) -> SimulationPlan:
    """Returns the plan for one silo, with the defaults of the whole job.

    Args:
        changes: New values for other fields of the job's spec.
    """
    spec = plan.job.spec
    role = "Evaluate" if spec.only_evaluates else "Train"
    silos = tuple(silo.model_copy(update={"role": role}) for silo in spec.silos if silo.name == name)
    changes |= {"silos": silos, "privacy": spec.privacy.model_copy(update={"min_cohort": 1})}
    if BEST_ALONE in (spec.results.compare_with or ()):  # a round without an evaluation could be the best one
        changes["evaluation"] = spec.evaluation.model_copy(update={"every_rounds": 1})
    job = plan.job.model_copy(update={"spec": spec.model_copy(update=changes)})
    datasets = {name: plan.silos[name]}
    return replace(plan, job=job, population=1, evaluators=1, silos=datasets, names=(name,), baseline="local")


def train_alone(
    code: JobCode, plan: SimulationPlan, state: Path, *, brief: bool = False, last_round: int | None = None
) -> AloneTraining:
    """Prints a line for each round. Raises UmbelError."""
    baseline = create_simulator(code, plan, state, say, TrialMachines(brief=brief))
    assert isinstance(baseline, LocalBaseline)
    with contextlib.closing(baseline.clients):
        examples = baseline.clients.count(plan.names)[0]
        say(f"{examples} examples")
        min_examples = plan.job.spec.privacy.min_examples
        if examples < min_examples:
            say(
                f"notice: that is fewer than minExamples ({min_examples}), which counts a round's silos together; "
                "it does not keep this silo from training"
            )
        total = "" if plan.job.spec.app.script or last_round else f"/{plan.job.spec.rounds.total}"
        training = AloneTraining(baseline, examples)
        for record in baseline.run():
            measured = baseline.measured.get(plan.names[0]) if record.evaluation else None
            values = (f"{name} {value:.4g}" for name, value in (measured or {}).items())
            say("   ".join(["evaluation" if plan.job.spec.only_evaluates else f"round {record.round}{total}", *values]))
            if measured:
                evaluation = describe_evaluation("", record.evaluation["examples"], measured, min_examples)
                training.evaluations.append((record.round, evaluation.metrics))
                if not record.is_initial:
                    training.of_trained.append(evaluation)
            if record.round == last_round:
                break
    return training


def say(text: str) -> None:
    print(f"{text}\n", end="", flush=True)  # in one piece, since another thread prints a script's output
