"""Puts the whole status of a FederatedJob together. Pure."""

from dataclasses import replace

from umbel.status import job_reasons as reasons
from umbel_operator.api.client_status import read_client_status
from umbel_operator.api.conditions import shortened, timestamp
from umbel_operator.api.job_status import DevicesStatus, FederatedJobStatus, PrivacyStatus
from umbel_operator.hub.planning.job_stage import devices_of
from umbel_operator.hub.planning.server_pod import PodState
from umbel_operator.hub.planning.silence import last_answering_process
from umbel_operator.hub.planning.view import JobView
from umbel_operator.hub.status import conditions, results, rounds, silo_counts, silo_table
from umbel_operator.hub.status.progressing import find_progress


def build_status(view: JobView, pod: PodState, waiting: str) -> FederatedJobStatus:
    """Returns the job's whole status. What the server has reported stays while it does not answer.

    Args:
        waiting: What the server's address is waiting for, or "" if silos can reach the server.
    """
    before = view.before
    stage = view.stage
    answer = view.observed.server.reported
    generation = view.obj["metadata"]["generation"]
    rows = silo_table.build_rows(view)
    view = replace(view, silos=silo_table.with_connected_as_ready(view.silos, rows))
    rows = silo_table.with_problems(view, rows)
    progress = find_progress(view, pod, waiting)
    devices = _devices(view)
    warnings = {code: shortened(text) for code, text in answer.warnings.items()}
    return FederatedJobStatus(
        observed_generation=generation,
        conditions=before.stamp([progress.condition, *conditions.build(view, pod, rows)], generation, view.now),
        refusal=progress.refusal,
        start_time="" if stage.started is None else timestamp(stage.started),
        completion_time="" if stage.outcome is None else timestamp(stage.outcome.at),
        round=rounds.build_round(view),
        history=results.build_history(answer) or before.history,
        metrics=results.latest_metrics(view.job, answer) or before.metrics,
        initial_metrics=results.initial_metrics(answer) or before.initial_metrics,
        gains=results.build_gains(answer) or before.gains,
        curve=results.build_curve(answer) or before.curve,
        warnings=warnings if view.observed.server.status else before.warnings,
        end_warnings=_end_warnings(view),
        model=view.model,
        privacy=_privacy(view),
        silos=silo_counts.count_silos(view, rows, devices),
        silos_not_ready=silo_counts.count_not_ready(view),
        devices=devices,
        endpoint=view.url or before.endpoint,
        answered_by=last_answering_process(before, view.observed) if stage.server_runs else "",
        hub_namespace=view.settings.namespace if stage.outcome is None else "",
    )


def _end_warnings(view: JobView) -> tuple[str, ...]:
    """Returns the codes of the warnings in the message of the condition Complete, which is written only once."""
    if view.before.completion_time or view.stage.outcome is None or view.stage.outcome.type != reasons.COMPLETE:
        return view.before.end_warnings
    return view.observed.server.reported.end_warnings


def _devices(view: JobView) -> DevicesStatus | None:
    """Builds status.devices. Without a server nobody is connected, and nobody counts the resting devices."""
    devices = devices_of(view.before, view.observed)
    if view.stage.server_runs or devices is None:
        return devices
    return DevicesStatus(handover_until=devices.handover_until, certificate_expiry=devices.certificate_expiry)


def _privacy(view: JobView) -> PrivacyStatus:
    """Builds status.privacy. A silo that has not reported that it pins its peers counts as trusting the hub."""
    peers = ""
    if view.job.spec.privacy.secure_aggregation is not None:
        clients = [view.observed.clients.get(view.client(silo.participant.name)) for silo in view.silos]
        pinned = all(read_client_status(client).condition("PeersPinned").is_true for client in clients)
        peers = "Pinned" if pinned else "Hub"
    reported = view.observed.server.reported.privacy or view.before.privacy
    return PrivacyStatus(
        secure_aggregation=reported.secure_aggregation or "",
        peers=peers,
        unit=reported.unit or "",
        epsilon=reported.epsilon,
        delta=reported.delta,
    )
