"""What `umbel silo list` shows of each silo."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Self

from umbel_operator.api.conditions import Condition, seconds
from umbel_operator.api.silo_status import read_silo_status
from umbel_operator.cli.table import show
from umbel_operator.kube import Object

READY = "Ready"
UNKNOWN = "Unknown"
INVITATION_EXPIRED = "InvitationExpired"


@dataclass(frozen=True, slots=True)
class ListedSilo:
    """A row of the list."""

    name: str
    state: str
    reason: str
    since: str
    backend: str
    version: str
    datasets: Sequence[str]
    labels: Mapping[str, str]

    @classmethod
    def of(cls, silo: Object) -> Self:
        status = read_silo_status(silo)
        ready = status.condition(READY)
        return cls(
            name=silo["metadata"]["name"],
            state=silo_state(ready),
            reason=ready.reason,
            since=ready.last_transition_time or silo["metadata"]["creationTimestamp"],
            backend=status.backend,
            version=status.agent_version,
            datasets=status.datasets or (),
            labels=silo["metadata"].get("labels") or {},
        )

    def cells(self, now: float) -> list[str]:
        labels = ",".join(f"{key}={value}" for key, value in self.labels.items())
        optional = (self.backend, self.version, ",".join(self.datasets), labels)
        return [self.name, self.state, _age(now - seconds(self.since)), *(cell or "-" for cell in optional)]


@dataclass(frozen=True, slots=True)
class SiloList:
    """The result of `umbel silo list`."""

    silos: Sequence[ListedSilo]

    def print_table(self, now: float) -> None:
        header = ["NAME", "STATE", "SINCE", "BACKEND", "VERSION", "DATASETS", "LABELS"]
        show([header, *(silo.cells(now) for silo in self.silos)])


def silo_state(ready: Condition) -> str:
    """Returns the state in one word, from a Silo's Ready condition."""
    if ready.is_true:
        return READY
    return ready.reason if ready.reason in ("Invited", INVITATION_EXPIRED, "Suspended") else UNKNOWN


def _age(passed: float) -> str:
    for size, unit in ((86_400, "d"), (3_600, "h"), (60, "m")):
        if passed >= size:
            return f"{int(passed // size)}{unit}"
    return f"{int(max(0.0, passed))}s"
