"""Finds out which silos take part in a job, which of them are members now, and which are ready. Pure."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from umbel.common.contracts.failure_report import Failure
from umbel.job import FederatedJob, Resources
from umbel.job import Silo as Participant
from umbel.status import reasons as silo_reasons
from umbel.status.categories import Category
from umbel.status.decoder import find_exact_reason, find_lacking_resources
from umbel_operator.api.client_status import ClientStatus, read_client_status
from umbel_operator.api.conditions import Condition
from umbel_operator.api.parts import to_json
from umbel_operator.hub.job_queue import CLIENT_SLOT
from umbel_operator.hub.observed import Object, SiloState
from umbel_operator.hub.planning.versions import find_mismatch

NAMED = 20  # the most silos that one message names


@dataclass(frozen=True, slots=True)
class SiloStatus:
    """A silo's status in one job.

    Attributes:
        present: Whether the silo should have a FederatedClient.
        member: Whether the server lets the silo's client take part.
        lacks: The resources for which the client waits, or None if the agent cannot tell.
        failure: The failure that the agent reports.
        has_model: Whether the silo has stored the final model.
        missed_model: Whether the silo's agent has given up waiting for the final model.
        has_earlier_deadline: Whether the silo has yet to allow the job's longer activeDeadlineSeconds.
        pause: The ID of the client's pause, until the client runs again.
        has_accepted: Whether the silo's agent has reported that it accepts the job. A member may not have reported yet.
    """

    participant: Participant
    present: bool
    member: bool
    ready: bool
    reason: str
    message: str = ""
    lacks: tuple[str, ...] | None = ()
    failure: Failure | None = None
    has_model: bool = False
    has_earlier_deadline: bool = False
    pause: str = ""
    missed_model: bool = False
    has_accepted: bool = False

    @property
    def category(self) -> Category:
        return silo_reasons.category_of(self.reason)

    def __str__(self) -> str:
        return f"{self.participant.name}: {self.reason}" + (f" ({self.message})" if self.message else "")


def selected(
    job: FederatedJob, silos: Mapping[str, SiloState], running: Object | None, clients: Iterable[Object]
) -> tuple[Participant, ...]:
    """Returns the job's participants.

    A selector is resolved only once, so a job keeps the silos with which its server runs.

    Args:
        running: The spec with which the server runs.
        clients: The job's FederatedClients. If ``running`` is lost, their silos are the participants.
    """
    selector = job.spec.silo_selector
    if selector is None:
        return job.spec.silos
    if running is not None:
        return tuple(Participant.model_validate(entry) for entry in running.get("silos") or ())
    chosen = {client["spec"]["silo"] for client in clients} or {
        silo.name
        for silo in silos.values()
        if selector.match_labels.items() <= silo.labels.items()
        and silo.datasets is not None
        and selector.dataset in silo.datasets
        and not silo.suspended
        and silo.admits(job.metadata.namespace)
    }
    return tuple(
        Participant(name=name, dataset=selector.dataset, resources=selector.resources or Resources())
        for name in sorted(chosen)
    )


def silo_statuses(
    participants: Iterable[Participant],
    namespace: str,
    silos: Mapping[str, SiloState],
    clients: Mapping[str, Object],
    write_failures: Mapping[str, str],
    refused: Collection[str],
) -> list[SiloStatus]:
    """Returns the status of each participant.

    Args:
        clients: The job's FederatedClients, by the silo's name.
        write_failures: Why a FederatedClient cannot be written, by the silo's name.
        refused: The silos whose certificate requests the hub does not sign.
    """
    return [
        _silo_status(
            p,
            namespace,
            silo=silos.get(p.name),
            client=clients.get(p.name),
            trouble=write_failures.get(p.name, ""),
            refused=p.name in refused,
        )
        for p in participants
    ]


def _silo_status(
    participant: Participant, namespace: str, silo: SiloState | None, client: Object | None, trouble: str, refused: bool
) -> SiloStatus:
    def excluded(reason: str, message: str, present: bool = False) -> SiloStatus:
        return SiloStatus(participant, present=present, member=False, ready=False, reason=reason, message=message)

    if silo is None:
        return excluded(silo_reasons.NO_SUCH_SILO, "the hub has no Silo of that name")
    if not silo.admits(namespace):
        return excluded(silo_reasons.NOT_ADMITTED, f"it takes no jobs of namespace {namespace}")
    if silo.suspended:
        return excluded(silo_reasons.SILO_SUSPENDED, "", present=True)
    if client is None and trouble:
        return SiloStatus(
            participant, present=True, member=True, ready=False, reason=silo_reasons.NOT_CREATED, message=trouble
        )
    return _reported_status(participant, silo, read_client_status(client), trouble, refused=refused)


def _reported_status(
    participant: Participant, silo: SiloState, report: ClientStatus, trouble: str, *, refused: bool
) -> SiloStatus:
    """Returns the status of a silo that may take part, from what its agent reports."""
    ready = report.condition("Ready")
    accepted = report.condition("Accepted")
    is_ready = False
    if accepted.is_false:
        reason = _exact_reason(report, accepted) or silo_reasons.MALFORMED_REPORT
    elif not silo.alive:
        reason = silo_reasons.NEVER_SEEN if silo.alive is None else silo_reasons.AGENT_SILENT
    elif report.malformed:
        reason = silo_reasons.MALFORMED_REPORT
        trouble = trouble or report.malformed[0]
    elif refused:  # whatever the agent reports, the client cannot connect without a valid certificate
        reason = silo_reasons.CERTIFICATE_REFUSED
    else:
        reason = _exact_reason(report, ready) or silo_reasons.NO_REPORT
        is_held_up = silo_reasons.category_of(reason).is_in_queue or reason == silo_reasons.TAKING_SNAPSHOT
        is_ready = ready.is_true or (bool(report.pause) and not is_held_up)
    return SiloStatus(
        participant,
        present=True,
        # A silo whose client is not ready, or whose agent is silent, stays a member: its client may still train.
        member=not accepted.is_false,
        ready=is_ready,
        reason=reason,
        message=trouble,
        lacks=_lacking_resources(report, ready),
        failure=Failure.read(to_json(report.failure)) if report.failure else None,
        has_model=report.final_model is not None,
        missed_model=report.condition("Finished").reason == "NoModel",
        has_earlier_deadline=accepted.reason == silo_reasons.EARLIER_DEADLINE,
        pause=report.pause,
        has_accepted=accepted.is_true,
    )


def _exact_reason(report: ClientStatus, condition: Condition) -> str:
    return report.exact_reason or find_exact_reason(condition.reason, condition.message)  # compat(0.11)


def _lacking_resources(report: ClientStatus, ready: Condition) -> tuple[str, ...] | None:
    if ready and ready.status == "Unknown":
        return None
    if ready.reason == silo_reasons.WAITING_FOR_TURN:
        return (CLIENT_SLOT,)
    if report.lacking_resources is not None:
        return report.lacking_resources
    return find_lacking_resources(ready.reason, ready.message)  # compat(0.11)


def refuse_unsupported_agent(
    status: SiloStatus, silos: Mapping[str, SiloState], hub: str, *, has_client: bool
) -> SiloStatus:
    """Lets a silo wait whose agent is too old, or newer than the hub.

    It gets no FederatedClient, but keeps one that it has, because an agent deletes a client's state with that object.
    """
    silo = silos.get(status.participant.name)
    message = find_mismatch("its agent", silo.version, hub) if silo is not None and status.present else ""
    if not message:
        return status
    reason = silo_reasons.VERSION_MISMATCH
    return SiloStatus(status.participant, present=has_client, member=False, ready=False, reason=reason, message=message)


def summary(statuses: Iterable[SiloStatus]) -> str:
    """Names the silos that are not ready, with their reasons. These concern only the lifecycle of clients and no
    data."""
    return named([str(status) for status in statuses if not (status.ready or status.has_model)])


def named(silos: Sequence[str]) -> str:
    more = f" and {len(silos) - NAMED} more" if len(silos) > NAMED else ""
    return ", ".join(silos[:NAMED]) + more
