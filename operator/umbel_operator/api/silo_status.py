"""The status of a Silo. The hub's operator writes it, and the join service two of its conditions."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any

from umbel_operator.api.conditions import Condition, HasConditions
from umbel_operator.api.parts import Doc, Time, read_part


@dataclass(frozen=True, slots=True)
class SiloResourceStatus(HasConditions):
    """What the hub's operator knows of the silo."""

    observed_generation: Annotated[int | None, Doc("Generation of the Silo that this status is about.")] = None
    conditions: Annotated[
        tuple[Condition, ...],
        Doc(
            "Ready: its agent is alive. Joined: its agent has registered its key. TokenReused: a bundle was used by a "
            "second agent.",
            32,
            keys=("type",),
        ),
    ] = ()
    backend: Annotated[str, Doc("What runs its clients, as its agent says.", 63)] = ""
    agent_version: Annotated[str, Doc("Version of its agent.", 63)] = ""
    datasets: Annotated[
        tuple[str, ...] | None, Doc("Names of its datasets, as its agent says.", 256, 63, is_set=True)
    ] = None
    last_heartbeat_time: Annotated[Time, Doc("When its agent was last heard.")] = ""


def read_silo_status(silo: Mapping[str, Any]) -> SiloResourceStatus:
    """Reads the status of a Silo. A malformed value is left out, and the operator then writes it anew."""
    return read_part(SiloResourceStatus, silo.get("status"))[0]
