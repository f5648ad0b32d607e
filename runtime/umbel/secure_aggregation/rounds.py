"""The server's side of secure aggregation in rounds: it stands beside the coordinator, and answers `Unmask`.

The keys of a sum of updates are agreed on while the silos train. Metrics get a second, small sum afterwards, because
only then does a silo know which ones it has.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial

from umbel.algorithms.algorithm import Algorithm
from umbel.core.coordinator import Coordinator
from umbel.core.host import Host
from umbel.job import FederatedJob
from umbel.privacy.terms import CENSUS
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons
from umbel.rounds.attempt import NO_MASKS
from umbel.secure_aggregation import update_words
from umbel.secure_aggregation.metric_sum import MetricSum
from umbel.secure_aggregation.model import MaskedModel
from umbel.secure_aggregation.server_sum import STEP_SECONDS, ServerSum, SumStage
from umbel.secure_aggregation.training import MASKED
from umbel.wire import umbel_pb2 as pb

ENDED = (SumStage.DONE, SumStage.FAILED)


class MaskedRounds:
    """The `RoundExchange` of a job with secure aggregation. It runs the secure sums of each attempt.

    ``send``: delivers a step to a connected silo. ``subject``: returns the SHA-256 of a task's model as it is sent.
    """

    def __init__(
        self,
        job: FederatedJob,
        uid: str,
        coordinator: Coordinator,
        host: Host,
        send: Callable[[str, pb.SumStep], None],
        subject: Callable[[do.SendTask], bytes],
    ) -> None:
        assert isinstance(coordinator.model, MaskedModel), "the same ServerAggregation makes both"
        self.length = 0  # the bytes of a masked update in the open attempt
        self._job = job
        self._uid = uid
        self._core = coordinator
        self._global_model = coordinator.model
        self._host = host
        self._send = send
        self._subject = subject
        self._opened: do.OpenRound | None = None  # until its first task tells the model
        self._model = b""  # that of the latest task
        self._updates: ServerSum | None = None
        self._metrics: MetricSum | None = None
        self._unmask: do.Unmask | None = None
        self._outdated: set[str] = set()  # the silos whose clients know no census
        self._told: set[str | frozenset[str]] = set()  # the dropouts and bound cohorts that the engine knows of

    def act(self, action: do.Action) -> None:
        match action:
            case do.OpenRound():
                self._opened = action
                self._updates = None
                self._told = set()
            case do.SendTask():
                self._model = self._subject(action)
                if self._opened is not None and not action.evaluation:
                    opened = self._opened
                    self._opened = None
                    self._begin_updates(opened)
            case do.Abandon():
                self._end()
            case do.Unmask():
                self._begin_unmasking(action)

    def _context(self, kind: int, round: int, attempt: int, cohort: Mapping[str, int]) -> pb.SumContext:
        named = {"job_uid": self._uid, "epoch": self._core.engine.epoch, "round": round, "attempt": attempt}
        named |= {"threshold": self._job.spec.rounds.quorum, "carries": True}
        return pb.SumContext(kind=kind, **named, cohort=cohort, subject=self._model)  # type: ignore[arg-type]

    def _begin_updates(self, opened: do.OpenRound) -> None:
        model = self._global_model
        spec = self._job.spec
        strategy = model.strategy
        context = self._context(pb.SumContext.UPDATES, opened.round, opened.attempt, opened.cohort)
        algorithm = spec.strategy.name if isinstance(strategy, Algorithm) else ""
        context.layout = update_words.layout_digest(algorithm, model.query)
        context.rounds = self._core.engine.total
        context.planned_steps = opened.planned_steps
        context.parameters.update(strategy.parameters)
        if strategy.summed:
            context.state.update({name: float(number) for name, number in strategy.state().items()})
        context.reply_bound = model.reply_bound
        fine = update_words.start_of(context, model.weights).unequal
        self.length = 8 * update_words.length_of(model.query, strategy, fine=fine)
        patience = min(self._step_seconds(), self._core.engine.timeout / 4)  # the others need time to upload
        self._updates = ServerSum(context, self._send, self._host.clock(), patience)

    def _step_seconds(self) -> float:
        return max(STEP_SECONDS, self._core.engine.patience)

    def _begin_unmasking(self, action: do.Unmask) -> None:
        now = self._host.clock()
        self._unmask = action
        if not action.evaluation:
            assert self._updates is not None, "there are survivors"
            self._updates.close(action.survivors, now)
        kind = pb.SumContext.EVALUATION_METRICS if action.evaluation else pb.SumContext.TRAINING_METRICS
        context = self._context(kind, action.round, action.attempt, dict.fromkeys(action.survivors, 0))
        context.census = self._outdated.isdisjoint(action.survivors)
        self._metrics = MetricSum(self._job, context, self._send, now, self._step_seconds())

    def _end(self) -> None:
        for each in self._sums():
            if each.stage is not SumStage.DONE:
                each.drop(each.present)
        self._opened = None
        self._updates = None
        self._metrics = None
        self._unmask = None

    def _sums(self) -> list[ServerSum]:
        return [secure_sum for secure_sum in (self._updates, self._metrics) if secure_sum is not None]

    # ---- what the silos do

    def take(self, silo: str, step: pb.SumStep) -> bool:
        for each in self._sums():
            if each.id == step.id:
                each.take(silo, step, self._host.clock())
        return True

    def joined(self, silo: str, features: Collection[str]) -> None:
        self._outdated = self._outdated - {silo} if CENSUS in features else self._outdated | {silo}
        for each in self._sums():
            each.repeat(silo)

    def header_fault(self, silo: str, header: pb.UpdateHeader, accepted: Collection[str]) -> str | None:
        if header.codec != MASKED or self._updates is None or not self._updates.collects_from(silo):
            return "MALFORMED"
        return None if header.length == self.length else "WRONG_LENGTH"

    # ---- what follows from that

    @property
    def wake_at(self) -> float | None:
        return min(
            (secure_sum.deadline for secure_sum in self._sums() if secure_sum.deadline is not None), default=None
        )

    def tick(self) -> None:
        while True:
            for each in self._sums():
                each.tick(self._host.clock())
            event = self._news()
            if event is None:
                break
            self._core.handle(event)
        updates = self._updates
        metrics = self._metrics
        action = self._unmask
        if action is None or metrics is None or (updates is not None and updates.stage not in ENDED):
            return
        if metrics.stage in ENDED or (updates is not None and updates.stage is SumStage.FAILED):
            self._end()
            self._host.queue(partial(self._finish, updates, metrics))

    def _news(self) -> ev.Event | None:
        """Returns the next thing that the engine has to learn of the open attempt's sum."""
        updates = self._updates
        if updates is None or self._unmask is not None:
            return None
        context = updates.context
        for bound in (frozenset(keys.bound) for keys in updates.keys.values() if keys.bound):
            valid = len(bound) >= context.threshold and all(map(self._core.engine.is_member, bound))
            if valid and bound not in self._told:
                self._told.add(bound)
                updates.drop(updates.present - bound)
                return ev.CohortBound(bound)
        for silo in sorted(context.cohort.keys() - updates.present - self._told):
            self._told.add(silo)
            return ev.Declined(silo, context.round, context.attempt, False, NO_MASKS)
        return None

    async def _finish(self, updates: ServerSum | None, metrics: MetricSum) -> None:
        recorder = self._core.recorder
        reducer = recorder.new_reducer()
        reporters = await self._host.compute(partial(metrics.result, reducer))
        failed = reporters is None and bool(metrics.context.cohort)
        recorder.take_unmasked(None if failed else reducer, evaluation=updates is None)
        if updates is None:
            silos = frozenset(() if reporters is None else metrics.survivors)
            self._core.handle(ev.EvaluationUnmasked(silos, reporters or {}))
        elif updates.stage is not SumStage.DONE:
            self._core.handle(ev.UnmaskFailed(reasons.UNMASKING_FAILED))
        else:
            unmasked = await self._host.compute(partial(self._unmask_updates, updates))
            self._core.handle(unmasked or ev.UnmaskFailed(reasons.BAD_SUM))

    def _unmask_updates(self, updates: ServerSum) -> ev.Unmasked | None:
        model = self._global_model
        cohort = {silo: updates.context.cohort[silo] for silo in updates.survivors}
        fine = update_words.start_of(updates.context, model.weights).unequal
        long = update_words.long_numbers(model.query, model.strategy, fine=fine)
        return update_words.take_total(model, model.words, cohort) if updates.unmask(model.words, long) else None
