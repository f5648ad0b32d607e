"""What a federation is compared with: the same model trained on all data in one place, or by every client alone.

Nothing is selected, sent or averaged, so that the round engine has no part in it. A round is one call of the client's
training on all its data, as in the federation. The models are evaluated by the same clients.

A script may end before the last round. A silo's model then stays as it is, and its last validation goes on counting.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from umbel.aggregation.member_dp import releaser_of
from umbel.aggregation.release import Reducer
from umbel.common.contracts import job_states
from umbel.common.contracts.gain_baselines import MetricExtremes
from umbel.common.contracts.script_length import expected_total
from umbel.core.best import describe_if_best
from umbel.core.round_record import RoundRecord
from umbel.core.silo_state import State
from umbel.core.task_batch import Bytes, Measurement, TaskBatch, TrainedBatch, row
from umbel.rounds import actions as do
from umbel.rounds.actions import RoundOutcomes
from umbel.rounds.members.population import panel_of
from umbel.rounds.reasons import ALL_ROUNDS_COMMITTED, SCRIPTS_ENDED
from umbel.rounds.view import View
from umbel.simulation.client_store import ClientStore
from umbel.simulation.clients import SCRIPT_ENDED, ClientError, Clients
from umbel.simulation.complaints import describe_fault
from umbel.simulation.population.census import Census
from umbel.simulation.population.devices import Devices
from umbel.simulation.settings import CENTRAL, TEST, SimulationPlan
from umbel.simulation.snapshot import Saver, Snapshot
from umbel.tensors.layout import FLOATS, Array

MODEL = "model"  # its name in the state of a client that trains alone


class Baseline(ABC):
    """A training without federation, with the interface of a `Simulator`. ``model`` is its newest model."""

    trained_by = 1  # how many clients train in a round

    def __init__(self, plan: SimulationPlan, clients: Clients, model: Bytes, complain: Callable[[str], None]) -> None:
        self.now = 0.0
        self.version = 0
        self.end: do.Finish | None = None
        self.model = model
        self.clients = clients
        self.layout = clients.job.model
        self.plan = plan
        self._complain = complain
        self._releaser = releaser_of(plan.job)
        numbers = panel_of(plan.population, plan.evaluators, plan.evaluator_seed)
        names = [plan.name(number) for number in numbers]
        counts = Census(clients, complain).examples(names)
        # Beside training silos, test silos do not count in the pooled metrics.
        test_silos = () if plan.job.spec.only_evaluates else plan.job.spec.test_silos
        self.panel = [name for name, count in zip(names, counts, strict=True) if count and name not in test_silos]
        self.measured: dict[str, Mapping[str, float]] = {}
        self.extremes: dict[str, MetricExtremes] = {}  # of each client, over the rounds that this process has trained
        self.best: dict[str, Any] = {}
        self._validated: dict[str, Measurement] = {}  # the last answer of each silo's script
        self._closed_unchanged: set[str] = set()  # the trainers whose closing round has left their model as it was
        self._devices = Devices(plan, takes_partial=False, examples=clients.count)

    def view(self) -> View:
        total = self.plan.job.spec.rounds.total
        outcome = self.end.outcome if self.end else ""
        silos = self.trained_by
        return View(
            phase=outcome or job_states.TRAINING,
            round=min(self.version + 1, total),
            attempt=1,
            total=expected_total(total, self.plan.script_rounds, self.version),
            invited=silos,
            connected=silos,
            members=silos,
            seconds_left=None,
            reason="",
            message="",
        )

    def run(self, save: Saver | None = None) -> Iterator[RoundRecord]:
        total = self.plan.job.spec.rounds.total
        every = self.plan.job.spec.evaluation.every_rounds
        if (self.plan.job.spec.evaluation.initial or self.plan.job.spec.only_evaluates) and self.version == 0:
            record = RoundRecord(round=0, attempt=0, started=self.now, outcome="Committed", is_initial=True)
            self._evaluate(record)
            self._validated.clear()  # it must not stand in for a later validation that a script leaves out
            yield record
        # A script gets one more attempt, in which it ends or has its closing round.
        while self.version < total + bool(self.plan.job.spec.app.script and total):
            record = RoundRecord(self.version + 1, attempt=1, started=self.now, outcome="Committed", mark=self.now)
            trainers = self._train(record.round)
            if not trainers and self.trained_by:
                if self.version == total:
                    break
                self.end = do.Finish(job_states.COMPLETE, SCRIPTS_ENDED, message="")
                return
            self.version = record.round
            record.counts = RoundOutcomes(
                invited=trainers, full=trainers, partial=0, declined=0, rejected={}, timed_out=0, lost=0
            )
            seconds = self.seconds()
            record.seconds["train"] = max(seconds, default=0.0)
            record.client_seconds = sum(seconds)
            self.now += record.seconds["train"]
            if every and (record.round % every == 0 or record.round == total):
                self._evaluate(record)
            elif every and self.plan.seeks_best_round:
                self._collect_evaluations()  # only for `extremes`, so the history has just the requested rounds
            yield record
            if save:
                save(self._snapshot)
        self.end = do.Finish(job_states.COMPLETE, ALL_ROUNDS_COMMITTED, message="")

    def _snapshot(self) -> Snapshot:
        values = {"clock": self.now, "round": self.version, "best": self.best}
        return Snapshot(self.layout, self.model, values, clients=self.saved_states())

    def resume(self, snapshot: Snapshot) -> None:
        """Makes a new baseline go on from a snapshot."""
        self.now, self.version, self.best = (snapshot.values[key] for key in ("clock", "round", "best"))
        self.model = snapshot.model
        self.restore_states(snapshot.clients)

    def _train(self, round: int) -> int:
        """Returns the number of trainers, without those whose scripts have ended."""
        trainers = self.trained_by
        works = (
            TaskBatch(
                model=self.start_of(silos),
                version=self.version,
                round=round,
                silos=silos,
                shares=[1.0] * len(silos),
                parameters=self.parameters,
                states=self.states(silos),
            )
            for silos in self._batches(self.trainers())
        )
        for work, trained in self.clients.train_each(works):
            for place, fault in trained.failed.items():
                trainers -= fault == SCRIPT_ENDED
                if fault != SCRIPT_ENDED:
                    self._complain(describe_fault(work.silos[place], fault))
            for place, notes in trained.notes.items():
                if notes.closing and np.array_equal(trained.models[place], row(work.model, place)):
                    self._closed_unchanged.add(work.silos[place])
            if trainers:
                self._step(work, trained)
                self.keep(work, trained)
        return trainers

    def _step(self, work: TaskBatch, trained: TrainedBatch) -> None:
        """Turn gradients into models, by one step of gradient descent with the strategy's learning rate."""
        strategy = self.plan.job.spec.strategy
        for place in (place for place, gradients in enumerate(trained.gradients) if gradients):
            before = self.layout.views(row(work.model, place))
            after = self.layout.views(trained.models[place])
            rate = strategy.parameters.get("serverLearningRate", 1.0)
            for name in (tensor.name for tensor in self.layout.tensors if not tensor.buffer and tensor.dtype in FLOATS):
                after[name][...] = before[name].astype(float) - rate * after[name].astype(float)

    def _evaluate(self, record: RoundRecord) -> None:
        reducer = self._collect_evaluations()
        if reducer is None:
            return
        released = self._releaser.release("evaluate", record.round, reducer)
        record.set_metrics("evaluate", released)
        if self.plan.job.spec.app.script:
            self.clients.published = {**self.clients.published, **released.values}
        missing = len(self.panel) - reducer.members
        record.evaluation = {"silos": reducer.members, "missing": missing, "examples": reducer.examples}
        if not missing and not record.is_initial:
            value = describe_if_best(self.plan.job, record.evaluate, self.best)
            if value:
                record.best = {"round": record.round, **value}
                self.best = record.best

    def _collect_evaluations(self) -> Reducer | None:
        """Returns None if no script has validated this round."""
        reducer = self._releaser.reducer()
        self.measured = {}
        skipped = 0
        works = (
            TaskBatch(self.start_of(silos), self.version, self.version, silos, states=self.states(silos))
            for silos in self._batches(self.panel)
        )
        for work, answers in self.clients.evaluate_each(works):
            for silo, given in zip(work.silos, answers, strict=True):
                skipped += given == SCRIPT_ENDED
                answer = self._validated.get(silo, given) if given == SCRIPT_ENDED else given
                if isinstance(answer, Measurement):
                    answer = self._add_kept_metrics(silo, answer)
                    reducer.add(answer.examples, answer.metrics)
                    self.measured[silo] = answer.metrics
                    if self.version:
                        self.extremes[silo] = self.extremes.get(silo, MetricExtremes()).add_round(answer.metrics)
                    if self.plan.job.spec.app.script:
                        self._validated[silo] = answer
                elif answer != SCRIPT_ENDED:
                    self._complain(describe_fault(silo, answer))
        return None if 0 < skipped == len(self.panel) else reducer

    def _add_kept_metrics(self, silo: str, answer: Measurement) -> Measurement:
        """After an unchanged closing round, a script sends only new names. Adds the others, if their counts agree."""
        earlier = self._validated.get(silo)
        is_same_model = silo in self._closed_unchanged and not self.plan.job.spec.model.local_parameters
        if earlier is None or not is_same_model or earlier.examples != answer.examples:
            return answer
        return answer._replace(metrics={**answer.metrics, **earlier.metrics})

    def tests(self) -> Iterator[TaskBatch]:
        """Yields the work of evaluating each trained model on the central test set."""
        for silo in self.trainers():
            yield TaskBatch(self.start_of([silo]), self.version, self.version, [TEST])

    def _batches(self, silos: Sequence[str]) -> Iterator[Sequence[str]]:
        for start in range(0, len(silos), self.clients.batch):
            yield silos[start : start + self.clients.batch]

    @property
    def parameters(self) -> dict[str, float]:
        """Returns the strategy's parameters without a pull towards a common model, which does not exist."""
        return {name: value for name, value in self.plan.job.spec.strategy.parameters.items() if name != "mu"}

    @abstractmethod
    def trainers(self) -> Sequence[str]:
        """Returns the names of those who train."""

    @abstractmethod
    def start_of(self, silos: Sequence[str]) -> Bytes:
        """Returns the model of these clients: one for all, or a row for each."""

    @abstractmethod
    def keep(self, work: TaskBatch, trained: TrainedBatch) -> None: ...

    @abstractmethod
    def states(self, silos: Sequence[str]) -> list[State]:
        """Returns what these clients keep in ``ctx.state``."""

    @abstractmethod
    def saved_states(self) -> Iterable[tuple[str, State]]:
        """Returns all that the clients keep, for a checkpoint."""

    @abstractmethod
    def restore_states(self, states: Iterable[tuple[str, State]]) -> None: ...

    @abstractmethod
    def seconds(self) -> list[float]:
        """Returns the virtual time of a round for each who trains, on the typical device."""


class CentralBaseline(Baseline):
    """The baseline in which one machine trains on the dataset that has all clients' data."""

    _state: State | None = None

    def trainers(self) -> Sequence[str]:
        return [CENTRAL]

    def start_of(self, silos: Sequence[str]) -> Bytes:
        return self.model

    def keep(self, work: TaskBatch, trained: TrainedBatch) -> None:
        if trained.failed:
            raise ClientError(f"{CENTRAL}: {trained.failed[0]}")
        self.model = self.layout.empty()
        self.model[:] = trained.models[0]
        self._state = trained.states[0]

    def states(self, silos: Sequence[str]) -> list[State]:
        return [self._state] * len(silos) if self._state else []

    def saved_states(self) -> Iterable[tuple[str, State]]:
        return [(CENTRAL, self._state)] if self._state else []

    def restore_states(self, states: Iterable[tuple[str, State]]) -> None:
        self._state = dict(states).get(CENTRAL)

    def seconds(self) -> list[float]:
        work = self._devices.work([CENTRAL])[0] if self.plan.device.examples else self.plan.population
        return [self.plan.typical_seconds * work]


class LocalBaseline(Baseline):
    """The baseline in which each evaluating client trains a model of its own, alone. ``models`` stores these models."""

    def __init__(
        self, plan: SimulationPlan, clients: Clients, model: Bytes, complain: Callable[[str], None], models: ClientStore
    ) -> None:
        super().__init__(plan, clients, model, complain)
        self._models = models
        self._private_names = [name for name in models.first if name != MODEL]
        self.trained_by = len(self.panel)

    def trainers(self) -> Sequence[str]:
        return self.panel

    def start_of(self, silos: Sequence[str]) -> Bytes:
        rows = self.layout.rows(len(silos))
        rows[:] = [state[MODEL] for state in self._models.of(silos)]
        return rows

    def tensors_of(self, silo: str) -> dict[str, Array]:
        """Returns one client's model, with its private parameters."""
        (state,) = self._models.of([silo])
        return {**self.layout.views(state[MODEL]), **{name: state[name] for name in self._private_names}}

    def keep(self, work: TaskBatch, trained: TrainedBatch) -> None:
        for place, silo in enumerate(work.silos):
            if place not in trained.failed:
                self._models.propose(silo, {**trained.states[place], MODEL: trained.models[place]})
        self._models.commit()

    def states(self, silos: Sequence[str]) -> list[State]:
        return [{name: value for name, value in state.items() if name != MODEL} for state in self._models.of(silos)]

    def saved_states(self) -> Iterable[tuple[str, State]]:
        return self._models.committed()

    def restore_states(self, states: Iterable[tuple[str, State]]) -> None:
        self._models.take(states)

    def seconds(self) -> list[float]:
        return [self.plan.typical_seconds * work for work in self._devices.work(self.panel)]
