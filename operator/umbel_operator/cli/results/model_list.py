"""What `umbel model list` shows of each model volume."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Self

from umbel.common.contracts import job_states
from umbel_operator.cli.results.volumes import ModelVolume
from umbel_operator.cli.table import show

HEADER = ["NAMESPACE", "JOB", "UID", "ROUND", "FINISHED", "DIGEST", "VOLUME", "CREATED"]


@dataclass(frozen=True, slots=True)
class ListedVolume:
    """A row of the list."""

    namespace: str
    job: str
    uid: str
    outcome: str
    round: int | None
    finished: str
    digest: str
    volume: str
    created: str
    removing: bool

    @classmethod
    def of(cls, volume: ModelVolume) -> Self:
        return cls(
            namespace=volume.namespace,
            job=volume.job,
            uid=volume.uid,
            outcome=job_states.FAILED if volume.failure else job_states.COMPLETE if volume.has_final_model else "",
            round=volume.failure.get("round", volume.round),
            finished=volume.finished,
            digest=volume.digest,
            volume=volume.name,
            created=volume.created,
            removing=volume.removing,
        )

    def cells(self) -> list[object]:
        finished = self.outcome if self.outcome == job_states.FAILED else self.finished
        created = f"{self.created}, being removed" if self.removing else self.created
        model = map(_or_dash, (self.round, finished, self.digest[:19]))
        return [self.namespace, self.job, self.uid[:8], *model, self.volume, _or_dash(created)]


@dataclass(frozen=True, slots=True)
class VolumeList:
    """The result of `umbel model list`."""

    volumes: Sequence[ListedVolume]

    @classmethod
    def of(cls, volumes: Iterable[ModelVolume]) -> Self:
        return cls([ListedVolume.of(volume) for volume in volumes])

    def print_table(self) -> None:
        show([HEADER, *(volume.cells() for volume in self.volumes)])


def _or_dash(value: object) -> object:
    return "-" if value in (None, "") else value
