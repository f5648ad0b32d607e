"""The status of a FederatedClient, which a silo's agent writes. The hub trusts nothing about its form."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Annotated, Any

from umbel.common.contracts import failure_report
from umbel_operator.api.conditions import REASON, Condition, HasConditions
from umbel_operator.api.parts import Doc, StatusPart, read_part

PAUSE_CHARACTERS = 63
MOST_LACKING = 4
FAILURES = (failure_report.CODE, failure_report.MEMORY, failure_report.DATA, failure_report.POLICY)


@dataclass(frozen=True, slots=True)
class FinalModel(StatusPart):
    """The job's final model."""

    round: Annotated[int, Doc("The round that produced it.")]


@dataclass(frozen=True, slots=True)
class ClientFailure(StatusPart):
    """Why the client cannot do its part."""

    reason: Annotated[str, Doc("The kind of the failure.", choices=FAILURES)]
    exception: Annotated[
        str,
        Doc(
            "The exception's type, file and line, if the silo's site file allows it. Never its message.",
            failure_report.LONGEST,
        ),
    ] = ""


@dataclass(frozen=True, slots=True)
class ClientStatus(HasConditions):
    """The status of a FederatedClient: what the silo's agent reports.

    Attributes:
        malformed: The paths of the stored values that the reader has left out.
    """

    observed_generation: Annotated[int | None, Doc("Generation of the FederatedClient that this status is about.")] = (
        None
    )
    certificate_request: Annotated[
        str,
        Doc(
            "A PKCS #10 request in PEM. Its key never leaves the silo. The hub ignores the names in it, because it "
            "knows whose request it is.",
            16384,
        ),
    ] = ""
    conditions: Annotated[
        tuple[Condition, ...],
        Doc(
            "Accepted: the silo's policy allows the job. Ready: the client runs. Finished: it has ended. PeersPinned: "
            "only for a job with secure aggregation.",
            32,
            keys=("type",),
        ),
    ] = ()
    final_model: Annotated[FinalModel | None, Doc("The final model in the silo's state volume.")] = None
    failure: Annotated[ClientFailure | None, Doc("Set if the client has given up, or was killed for its memory.")] = (
        None
    )
    pause: Annotated[str, Doc("The ID of the client's pause, until it runs again.", PAUSE_CHARACTERS)] = ""
    exact_reason: Annotated[
        str,
        Doc(
            "A reason that says more than that of Accepted, if that is False, or else than that of Ready.",
            63,
            pattern=REASON,
        ),
    ] = ""
    lacking_resources: Annotated[
        tuple[str, ...] | None,
        Doc("The resources of which the silo has too little to start the client now.", MOST_LACKING, 317),
    ] = None

    malformed: tuple[str, ...] = field(default=(), compare=False)


def read_client_status(client: Mapping[str, Any] | None) -> ClientStatus:
    """Reads the status of a FederatedClient, which may not exist. Never raises."""
    status, malformed = read_part(ClientStatus, client.get("status") if client else None)
    return replace(status, malformed=malformed) if malformed else status
