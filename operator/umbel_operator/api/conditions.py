"""Kubernetes conditions: a list of entries that are identified by their type.

`merge`, `find` and `is_true` are for conditions in JSON, such as those of a pod.
"""

import datetime
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Literal

from umbel_operator.api.parts import Doc, StatusPart, Time

MESSAGE_CHARACTERS = 1024  # the limit in the CustomResourceDefinitions
TYPE = r"^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$"
REASON = r"^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$"
# The reasons with which a container waits for an image that cannot be pulled.
PULL_ERRORS = ("ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName")

Status = Literal["True", "False", "Unknown"]


@dataclass(frozen=True, slots=True)
class Condition(StatusPart):
    """One aspect of the state."""

    REQUIRED = ("type", "status", "reason", "message", "last_transition_time")

    type: Annotated[str, Doc("Name of the condition.", 316, pattern=TYPE)]
    status: Annotated[Status, Doc("Whether it holds.")] = "Unknown"
    reason: Annotated[str, Doc("Why, in one word for programs.", 1024, pattern=REASON)] = ""
    message: Annotated[str, Doc("Why, for people.", MESSAGE_CHARACTERS)] = ""
    observed_generation: Annotated[int | None, Doc("Generation of the spec that the condition is about.")] = None
    last_transition_time: Annotated[Time, Doc("When the status last changed.")] = ""

    def __bool__(self) -> bool:
        """Whether the object has this condition. See `ABSENT`."""
        return bool(self.type)

    @property
    def is_true(self) -> bool:
        return self.status == "True"

    @property
    def is_false(self) -> bool:
        return self.status == "False"


ABSENT = Condition("")  # stands for a condition that an object does not have


class HasConditions(StatusPart):
    """The base class of a status with conditions."""

    __slots__ = ()
    conditions: tuple[Condition, ...]

    def condition(self, type_: str) -> Condition:
        """Returns the condition of this type, or `ABSENT`."""
        for condition in self.conditions:
            if condition.type == type_:
                return condition
        return ABSENT

    def stamp(self, conditions: Iterable[Condition], generation: int, now: float) -> tuple[Condition, ...]:
        """Returns the conditions to write after this status. The time of a transition stays while a status stays."""
        stamped = []
        for new in conditions:
            was = self.condition(new.type)
            since = (was.status == new.status and was.last_transition_time) or timestamp(now)
            stamped.append(Condition(new.type, new.status, new.reason, shortened(new.message), generation, since))
        return tuple(stamped)


def timestamp(now: float) -> str:
    """Returns a Unix time as the Kubernetes API writes it."""
    return datetime.datetime.fromtimestamp(now, datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def seconds(text: str) -> float:
    """Returns the Unix time of a timestamp. Raises ValueError."""
    return datetime.datetime.fromisoformat(text).timestamp()


def merge(
    before: Iterable[Mapping[str, Any]], conditions: Iterable[Condition], generation: int, now: float
) -> list[dict[str, Any]]:
    """Returns the list to write. The time of a transition stays while the status stays the same."""
    old = {entry["type"]: entry for entry in before}
    merged = []
    for condition in conditions:
        was = old.get(condition.type, {})
        same = was.get("status") == condition.status and was.get("lastTransitionTime")
        merged.append(
            {
                "type": condition.type,
                "status": condition.status,
                "reason": condition.reason,
                "message": shortened(condition.message),
                "observedGeneration": generation,
                "lastTransitionTime": was["lastTransitionTime"] if same else timestamp(now),
            }
        )
    return merged


def find(conditions: Iterable[Mapping[str, Any]] | None, type_: str) -> Mapping[str, Any]:
    """Returns the condition of this type; empty if there is none."""
    return next((entry for entry in conditions or () if entry.get("type") == type_), {})


def is_true(conditions: Iterable[Mapping[str, Any]] | None, type_: str) -> bool:
    return find(conditions, type_).get("status") == "True"


def shortened(text: str) -> str:
    return text if len(text) <= MESSAGE_CHARACTERS else text[: MESSAGE_CHARACTERS - 1] + "…"
