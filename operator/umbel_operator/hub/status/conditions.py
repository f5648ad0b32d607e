"""Builds the conditions of a job, apart from Progressing and those that follow from its table of silos. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from umbel.manifest.checks.risks import CONDITION as SETTINGS_AT_RISK
from umbel.manifest.checks.risks import risks
from umbel.status import job_reasons as reasons
from umbel_operator.api import names
from umbel_operator.api.conditions import Condition
from umbel_operator.api.job_status import SiloEntry
from umbel_operator.hub.planning import late_edits
from umbel_operator.hub.planning.job_stage import SILENT_CAUSES, JobStage, foreign_objects
from umbel_operator.hub.planning.objects import is_terminating
from umbel_operator.hub.planning.participants import named, summary
from umbel_operator.hub.planning.server_pod import PodState
from umbel_operator.hub.planning.view import JobView
from umbel_operator.hub.status import final_model, silo_table


def build(view: JobView, pod: PodState, rows: Sequence[SiloEntry]) -> Iterator[Condition]:
    """Yields all conditions but Progressing and Stalled."""
    outcome = view.stage.outcome
    if outcome is not None:
        yield Condition(outcome.type, "True", outcome.reason, outcome.message)
    if view.job.spec.suspend and outcome is None:
        yield Condition(reasons.SUSPENDED, "True", reasons.SUSPENDED, "spec.suspend is set")
    elif view.before.condition(reasons.SUSPENDED):
        yield Condition(reasons.SUSPENDED, "False", "Resumed")
    yield _server_ready(view, pod)
    yield _silos_ready(view)
    # A full quorum is the author's choice. If it holds up a round, the condition Progressing says so then.
    avoidable = [risk for risk in risks(view.job) if risk.field != "spec.rounds.quorum"]
    if avoidable:
        yield Condition(SETTINGS_AT_RISK, "True", "RiskySettings", "\n".join(map(str, avoidable)))
    yield from _output_written(view)
    yield from _outside_interference(view)
    if view.admission is not None and outcome is None:
        yield view.admission.condition
    yield from silo_table.conditions(rows, view)
    yield from _training_warning(view)
    yield from _edits_without_effect(view)
    yield from final_model.conditions(view, rows)


def _server_ready(view: JobView, pod: PodState) -> Condition:
    type_ = reasons.SERVER_READY
    stage = view.stage
    server = view.observed.server
    if stage.refusal is not None:
        return replace(stage.refusal, type=type_)
    if not stage.server_runs:
        return Condition(type_, "False", _why_stopped(stage), "it is scaled to zero")
    if server.status is not None:
        return Condition(type_, "True", reasons.REACHABLE, "")
    if server.malformed:
        return Condition(type_, "False", reasons.MALFORMED_STATUS, f"its status cannot be read: {server.error}")
    if pod.reason == reasons.NODE_LOST:
        return Condition(type_, "False", pod.reason, pod.message)
    if view.silence is not None and view.silence.keeps_status and view.before.condition(type_):
        return view.before.condition(type_)
    if view.silence is not None and view.silence.is_reported:
        fault = f"its admin port does not answer ({server.error or 'no address'})"
        remedy = "check the network from the operator to port 9443 of its pod, and whether it is overloaded"
        return Condition(type_, "False", reasons.SERVER_NOT_ANSWERING, f"{fault}; {remedy}")
    if pod.reason == reasons.STARTING and server.error:
        words = f"its admin port does not answer: {server.error}; if this persists, {SILENT_CAUSES}"
        return Condition(type_, "False", pod.reason, f"{pod.message}; {words}")
    return Condition(type_, "False", pod.reason, pod.message)


def _silos_ready(view: JobView) -> Condition:
    type_ = reasons.SILOS_READY
    stage, silos, pool = view.stage, view.silos, view.job.spec.pool
    if stage.clients != "Running":
        return Condition(type_, "False", _why_stopped(stage), "the clients are scaled to zero")
    if pool is not None:
        return Condition(type_, "True", reasons.ALL_READY, f"devices of pool {pool.name} take part")
    if all(silo.ready or silo.has_model for silo in silos):
        return Condition(type_, "True", reasons.ALL_READY, f"{len(silos)} of {len(silos)}")
    return Condition(type_, "False", reasons.SOME_NOT_READY, summary(silos))


def _why_stopped(stage: JobStage) -> str:
    if stage.waits is not None and stage.refusal is None:
        return stage.waits.reason
    return reasons.SUSPENDED if stage.clients == "Suspended" else reasons.ENDED


def _output_written(view: JobView) -> Iterator[Condition]:
    output = view.observed.server.reported.output
    if output and output.written:
        yield Condition(reasons.OUTPUT_WRITTEN, "True", "Written", view.job.spec.model.output.uri)
    elif output:
        yield Condition(reasons.OUTPUT_WRITTEN, "False", "OutputFailed", output.message)
    elif previous := view.before.condition(reasons.OUTPUT_WRITTEN):
        yield previous


def _outside_interference(view: JobView) -> Iterator[Condition]:
    """Reports what others have done to the objects of a running job, and what the hub cannot repair.

    A job that had not begun fails if its names are taken.
    """
    if view.stage.outcome is not None:
        return
    volume = names.model_volume(view.identity.name, view.identity.uid)
    live = view.observed.objects.get(("PersistentVolumeClaim", view.identity.namespace, volume))
    others = foreign_objects(view.observed)
    if others is not None:
        yield Condition(reasons.RECONCILED, "False", reasons.NAME_TAKEN, others)
    elif live is not None and is_terminating(live["metadata"]):
        lost = "the model and all finished rounds are lost as soon as the server's pod ends"
        yield Condition(
            reasons.RECONCILED,
            "False",
            reasons.VOLUME_DELETED,
            f"PersistentVolumeClaim {volume} is being deleted: {lost}",
        )


def _training_warning(view: JobView) -> Iterator[Condition]:
    """Yields the condition with the server's warnings, which outlasts the server. Its reason is the last one's code."""
    warnings = view.observed.server.reported.warnings
    previous = view.before.condition(reasons.TRAINING_WARNING)
    if warnings:
        yield Condition(reasons.TRAINING_WARNING, "True", list(warnings)[-1], "\n".join(warnings.values()))
    elif previous and view.observed.server.status:
        yield Condition(reasons.TRAINING_WARNING, "False", reasons.RECOVERED)
    elif previous:
        yield previous


def _edits_without_effect(view: JobView) -> list[Condition]:
    """Returns the condition SpecAccepted if an edit came too late, or a silo does not follow it."""
    if view.late_edits:
        rounds = view.model.round if view.model else view.before.round.number
        return [late_edits.describe_edits(view.obj, view.late_edits, rounds)]
    waiting = [silo.participant.name for silo in view.silos if silo.has_earlier_deadline]
    if not waiting or view.stage.outcome is not None:
        return []
    message = (
        f"spec.activeDeadlineSeconds: the longer deadline is not allowed yet in {named(waiting)}; clients there run "
        "until the earlier one, so ask their administrators"
    )
    return [Condition(reasons.SPEC_ACCEPTED, "False", reasons.DEADLINE_NOT_APPROVED, message)]
