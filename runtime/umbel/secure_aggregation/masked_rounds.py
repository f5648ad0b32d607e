"""The server's side of secure aggregation in rounds. It follows the round engine's actions, and carries out `Unmask`.

The keys of a sum of updates are agreed on while the silos train. Metrics get a second, small sum afterwards, because
only then does a silo know which ones it has.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial

from umbel.algorithms.algorithm import Algorithm
from umbel.core.coordinator import Coordinator
from umbel.core.host import Host
from umbel.job import FederatedJob
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons
from umbel.rounds.attempt import NO_MASKS
from umbel.secure_aggregation import update_words
from umbel.secure_aggregation.masked_model import MaskedModel
from umbel.secure_aggregation.metric_sum import MetricSum
from umbel.secure_aggregation.server_sum import STEP_SECONDS, ServerSum, SumStage
from umbel.secure_aggregation.training import MASKED
from umbel.wire import umbel_pb2 as pb

ENDED = (SumStage.DONE, SumStage.FAILED)


class MaskedRounds:
    """The `RoundExchange` of a job with secure aggregation. It runs the secure sums of each attempt.

    Args:
        send: Delivers a protocol message to a connected silo.
        subject: Returns the SHA-256 of a task's model as it is sent.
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
        self._coordinator = coordinator
        self._global_model = coordinator.model
        self._host = host
        self._send = send
        self._get_model_digest = subject
        self._pending_open: do.OpenRound | None = None  # an attempt that has sent no task yet
        self._model_digest = b""  # that of the latest task
        self._update_sum: ServerSum | None = None
        self._metric_sum: MetricSum | None = None
        self._is_unmasking = False
        # What the engine has been told in the open attempt:
        self._reported_dropouts: set[str] = set()
        self._reported_cohorts: set[frozenset[str]] = set()

    def act(self, action: do.Action) -> None:
        match action:
            case do.OpenRound() if not self._job.spec.only_evaluates:  # whose only attempt lets its scripts end
                self._pending_open = action
                self._update_sum = None
                self._reported_dropouts = set()
                self._reported_cohorts = set()
            case do.SendTask():
                self._model_digest = self._get_model_digest(action)
                # The silos sign the model's digest, so the sum cannot begin before the attempt's first task.
                if self._pending_open is not None and not action.evaluation:
                    opened = self._pending_open
                    self._pending_open = None
                    self._begin_update_sum(opened, ending=action.ending)
            case do.Abandon():
                self._end_sums()
            case do.Unmask():
                self._begin_unmasking(action)

    def _make_context(self, kind: int, round: int, attempt: int, cohort: Mapping[str, int]) -> pb.SumContext:
        return pb.SumContext(
            kind=kind,  # type: ignore[arg-type]
            job_uid=self._uid,
            epoch=self._coordinator.engine.epoch,
            round=round,
            attempt=attempt,
            threshold=self._job.spec.rounds.quorum,
            carries=True,
            cohort=cohort,
            subject=self._model_digest,
        )

    def _begin_update_sum(self, opened: do.OpenRound, *, ending: bool) -> None:
        model = self._global_model
        engine = self._coordinator.engine
        strategy = model.strategy
        # Each silo weights and rounds its own update, so the context has all that the strategy needs for that.
        context = self._make_context(pb.SumContext.UPDATES, opened.round, opened.attempt, opened.cohort)
        algorithm = self._job.spec.strategy.name if isinstance(strategy, Algorithm) else ""
        context.layout = update_words.layout_digest(algorithm, model.query)
        context.rounds = opened.round - 1 if ending else engine.total  # as in the tasks
        context.planned_steps = opened.planned_steps
        context.parameters.update(strategy.parameters)
        if strategy.summed:
            context.state.update({name: float(number) for name, number in strategy.state().items()})
        context.reply_bound = model.reply_bound
        fine = update_words.make_round_start(context, model.weights).unequal
        self.length = 8 * update_words.count_words(model.query, strategy, fine=fine)
        # After waiting for a silent silo's keys or shares, the others still need time to upload.
        patience = min(self._step_seconds(), engine.timeout / 4)
        self._update_sum = ServerSum(context, self._send, self._host.clock(), patience)

    def _step_seconds(self) -> float:
        return max(STEP_SECONDS, self._coordinator.engine.patience)

    def _begin_unmasking(self, action: do.Unmask) -> None:
        """Closes the sum of updates, if this is a training, and begins the sum of the survivors' metrics."""
        now = self._host.clock()
        self._is_unmasking = True
        if not action.evaluation:
            assert self._update_sum is not None, "there are survivors"
            self._update_sum.close(action.survivors, now)
        kind = pb.SumContext.EVALUATION_METRICS if action.evaluation else pb.SumContext.TRAINING_METRICS
        context = self._make_context(kind, action.round, action.attempt, dict.fromkeys(action.survivors, 0))
        context.census = True
        self._metric_sum = MetricSum(self._job, context, self._send, now, self._step_seconds())

    def _end_sums(self) -> None:
        for secure_sum in self._open_sums():
            if secure_sum.stage is not SumStage.DONE:
                secure_sum.drop(secure_sum.present)  # the silos then stop waiting, and discard their secrets
        self._pending_open = None
        self._update_sum = None
        self._metric_sum = None
        self._is_unmasking = False

    def _open_sums(self) -> list[ServerSum]:
        return [secure_sum for secure_sum in (self._update_sum, self._metric_sum) if secure_sum is not None]

    # ---- messages from the silos

    def take(self, silo: str, step: pb.SumStep) -> bool:
        for secure_sum in self._open_sums():
            if secure_sum.id == step.id:
                secure_sum.take(silo, step, self._host.clock())
        return True

    def joined(self, silo: str) -> None:
        for secure_sum in self._open_sums():
            secure_sum.resend_steps(silo)

    def header_fault(self, silo: str, header: pb.UpdateHeader, accepted: Collection[str]) -> str | None:
        if header.codec != MASKED or self._update_sum is None or not self._update_sum.collects_from(silo):
            return "MALFORMED"
        return None if header.length == self.length else "WRONG_LENGTH"

    # ---- events for the round engine

    @property
    def wake_at(self) -> float | None:
        deadlines = [secure_sum.deadline for secure_sum in self._open_sums() if secure_sum.deadline is not None]
        return min(deadlines, default=None)

    def tick(self) -> None:
        # One event at a time: each may make the engine close or abandon the attempt, which changes the sums by `act`.
        while True:
            for secure_sum in self._open_sums():
                secure_sum.tick(self._host.clock())
            event = self._pop_event()
            if event is None:
                break
            self._coordinator.handle(event)
        updates = self._update_sum  # None in an evaluation
        metrics = self._metric_sum
        if not self._is_unmasking or metrics is None or (updates is not None and updates.stage not in ENDED):
            return
        if updates is not None and updates.stage is SumStage.DONE:
            self._skip_absent_silos(metrics)
        # If the sum of updates has failed, the attempt is lost, and its metrics are not worth waiting for.
        if metrics.stage in ENDED or (updates is not None and updates.stage is SumStage.FAILED):
            self._end_sums()
            self._host.queue(partial(self._finish_unmasking, updates, metrics))

    def _skip_absent_silos(self, metrics: MetricSum) -> None:
        """Once the shares for the updates are revealed, a crash would force the same silos to repeat the round. So the
        commit does not wait for an absent silo's training metrics, if the others' can be summed without them."""
        absent = {silo for silo in metrics.present if not self._coordinator.engine.is_connected(silo)}
        if absent and metrics.stage not in ENDED and len(metrics.present - absent) >= metrics.context.threshold:
            metrics.drop(absent)
            metrics.tick(self._host.clock())

    def _pop_event(self) -> ev.Event | None:
        """Returns the next change in who can be in the sum of updates. Each is returned once."""
        updates = self._update_sum
        if updates is None or self._is_unmasking:
            return None
        context = updates.context
        # A silo that has helped to unmask a sum over this model accepts only its survivors; see `unmasking_journal`.
        for keys in updates.keys.values():
            if not keys.bound:
                continue
            cohort = frozenset(keys.bound)
            is_valid = len(cohort) >= context.threshold and all(map(self._coordinator.engine.is_member, cohort))
            if is_valid and cohort not in self._reported_cohorts:
                self._reported_cohorts.add(cohort)
                updates.drop(updates.present - cohort)
                return ev.CohortBound(cohort)
        # A silo that has left the sum cannot mask its update, so the engine must not wait for it.
        if dropouts := context.cohort.keys() - updates.present - self._reported_dropouts:
            silo = min(dropouts)
            self._reported_dropouts.add(silo)
            return ev.Declined(silo, context.round, context.attempt, False, NO_MASKS)
        return None

    async def _finish_unmasking(self, updates: ServerSum | None, metrics: MetricSum) -> None:
        """Removes the masks, and answers the engine's `Unmask`. If only the metrics fail, they are withheld."""
        recorder = self._coordinator.recorder
        reducer = recorder.new_reducer()
        silos_per_metric = await self._host.compute(partial(metrics.unmask_metrics, reducer))
        metrics_failed = silos_per_metric is None and bool(metrics.context.cohort)
        recorder.take_unmasked(None if metrics_failed else reducer, evaluation=updates is None)
        if updates is None:
            silos = frozenset(() if silos_per_metric is None else metrics.survivors)
            self._coordinator.handle(ev.EvaluationUnmasked(silos, silos_per_metric or {}))
        elif updates.stage is not SumStage.DONE:
            self._coordinator.handle(ev.UnmaskFailed(reasons.UNMASKING_FAILED))
        else:
            unmasked = await self._host.compute(partial(self._unmask_updates, updates))
            self._coordinator.handle(unmasked or ev.UnmaskFailed(reasons.BAD_SUM))

    def _unmask_updates(self, updates: ServerSum) -> ev.Unmasked | None:
        model = self._global_model
        cohort = {silo: updates.context.cohort[silo] for silo in updates.survivors}
        fine = update_words.make_round_start(updates.context, model.weights).unequal
        long_numbers = update_words.locate_long_numbers(model.query, model.strategy, fine=fine)
        if not updates.unmask(model.words, long_numbers):
            return None
        return update_words.load_unmasked_sum(model, model.words, cohort)
