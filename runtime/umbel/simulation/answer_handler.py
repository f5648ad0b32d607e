"""Turns what simulated clients return into the events that a real server makes of their requests."""

from collections.abc import Callable, Mapping

from umbel.client.reporting.explanations import refused, too_few_for_results
from umbel.common.contracts.gain_baselines import INITIAL, BaselineMetrics, select_baselines
from umbel.core.coordinator import Coordinator
from umbel.core.evaluation_sums import describe_evaluation
from umbel.core.global_model import Arrival, GlobalModel
from umbel.core.silo_state import State
from umbel.core.task_batch import FailedCall, Measurement
from umbel.core.training_notes import NO_NOTES
from umbel.rounds import events as ev
from umbel.rounds.attempt import DONE, LATE_REPORT
from umbel.rounds.members.population import SESSION
from umbel.rounds.reasons import FAILED_AFTER_LOOP
from umbel.server.telemetry.silo_table import EVALUATION, TRAINING, SiloTable
from umbel.simulation.clients import SCRIPT_ENDED, Clients
from umbel.simulation.complaints import describe_fault
from umbel.simulation.pending_tasks import SimulatedTask
from umbel.simulation.virtual_network import ReceivedReplies, VirtualNetwork
from umbel.wire import umbel_pb2 as pb

EPOCH = 1


class AnswerHandler:
    """Hands the clients' answers to a coordinator, and tells ``complain`` why one was declined or refused.

    Attributes:
        arriving: The new state of the client whose update is being handled.
        initial: Each silo's evaluation of the initial model, if the job compares with that.
    """

    def __init__(
        self,
        coordinator: Coordinator,
        server: GlobalModel,
        network: VirtualNetwork,
        clients: Clients,
        silos: SiloTable,
        complain: Callable[[str], None],
    ) -> None:
        spec = clients.plan.job.spec
        self.arriving: State = {}
        self.initial: dict[str, BaselineMetrics] = {}
        self._coordinator = coordinator
        self._feed = coordinator.handle
        self._server = server
        self._network = network
        self._clients = clients
        self._silos = silos
        self._complain = complain
        self._needs_scalars = bool(server.strategy.scalars)
        self._has_masks = spec.privacy.secure_aggregation is not None
        self._min_examples = spec.privacy.min_examples * spec.results.by_silo

    def update(self, task: SimulatedTask, silo: str, received: ReceivedReplies | None, place: int) -> None:
        """Reports a client's training result to the round engine.

        Args:
            received: The replies of the client's batch, or None if the client has dropped out.
            place: The client's index in that batch.
        """
        attempt = (task.round, task.attempt)
        if received is None:
            self._feed(ev.Left(silo, SESSION))
            return
        trained = received.trained
        examined = received.examined[place]
        if place in trained.failed:
            reason = self._why_declined(silo, TRAINING, trained.failed[place])
            cut_short = trained.failed[place].cut_short
            return self._feed(ev.Declined(silo, *attempt, evaluation=False, reason=reason, cut_short=cut_short))
        self._network.sent += 1
        scalars = trained.scalars[place]
        fault = (self._needs_scalars and self._server.missing_scalar(scalars)) or examined.fault
        if fault:
            self._silos.rejected(silo, fault)
            self._feed(ev.UpdateSpoiled(silo, *attempt, fault))
            return self._report_rejection(silo, "update", fault)
        done = trained.done[place]
        planned = trained.planned[place]
        gradients = trained.gradients[place]
        notes = trained.notes.get(place, NO_NOTES)
        event = ev.UpdateArrived(
            silo=silo,
            epoch=EPOCH,
            round=task.round,
            attempt=task.attempt,
            steps_done=done,
            steps_planned=planned,
            gradients=gradients,
            norm=examined.norm,
            scalars=scalars,
            cut_short=notes.cut_short,
            resumed=notes.resumed,
            closing=notes.closing.under_masks() if notes.closing and self._has_masks else notes.closing,
            columns=notes.columns,
        )
        self.arriving = trained.states[place]
        arrival = Arrival(
            event, received.replies[place], buffer_values=True, errors=received.errors[place], batch=received.replies
        )
        refusal = self._coordinator.take_update(arrival)
        if refusal:
            self._report_rejection(silo, "update", refusal.reason)

    def evaluation(
        self, silo: str, round: int, attempt: int, found: Measurement | FailedCall
    ) -> Mapping[str, float] | None:
        """Reports a client's evaluation or failure to the round engine. Returns the metrics if they were accepted."""
        if isinstance(found, FailedCall):
            self._feed(
                ev.Declined(silo, round, attempt, evaluation=True, reason=self._why_declined(silo, EVALUATION, found))
            )
            return None
        for remark in found.remarks:
            self._complain(remark)
        if found.examples < self._min_examples:
            too_small = FailedCall(too_few_for_results(self._min_examples))
            self._feed(
                ev.Declined(
                    silo, round, attempt, evaluation=True, reason=self._why_declined(silo, EVALUATION, too_small)
                )
            )
            return None
        baselines = tuple(self._select_baselines(silo, round, found).items())
        event = ev.EvaluationArrived(
            silo=silo,
            epoch=EPOCH,
            round=round,
            attempt=attempt,
            examples=found.examples,
            metrics=found.metrics,
            columns=found.columns,
            baselines=baselines,
        )
        refusal = self._coordinator.take_evaluation(event)
        if refusal:
            self._report_rejection(silo, "evaluation", refusal.reason)
            return None
        return found.metrics

    def _select_baselines(self, silo: str, round: int, measured: Measurement) -> dict[str, float]:
        plan = self._clients.plan
        results = plan.job.spec.results
        if not results.compare_with:
            return {}
        current = describe_evaluation(
            data="", examples=measured.examples, metrics=measured.metrics, min_examples=self._min_examples
        )
        if round == 0 and INITIAL in results.compare_with:
            self.initial[silo] = current
        baselines = {INITIAL: self.initial[silo]} if silo in self.initial else {}
        if silo in plan.trials:
            directions = {metric.name: metric.direction for metric in plan.job.spec.metrics}
            baselines |= plan.trials[silo].list_baselines(results.compare_with, directions, by_silo=results.by_silo)
        return select_baselines(current, baselines, by_silo=results.by_silo) if round else {}

    def _why_declined(self, silo: str, kind: str, fault: FailedCall) -> str:
        if fault == SCRIPT_ENDED:
            return LATE_REPORT if fault.late_report else DONE
        self._complain(describe_fault(silo, fault))
        if fault.failure is not None:
            self._silos.failed(silo, kind, fault.failure)
            if kind == TRAINING and not fault.after_loop:
                self._feed(ev.SiloFailed(silo, fault.failure.code, "training"))
        return FAILED_AFTER_LOOP if fault.after_loop and kind == TRAINING else "DECLINE_ERROR"

    def _report_rejection(self, silo: str, what: str, fault: str) -> None:
        if fault:
            why = refused(pb.RejectReason.Value(fault), self._clients.job.max_abs)
            self._complain(describe_fault(silo, f"its {what} was rejected, {why}"))
