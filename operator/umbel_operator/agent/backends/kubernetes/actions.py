"""The actions that a plan may contain for the silo's cluster."""

from collections.abc import Mapping
from dataclasses import dataclass

from umbel_operator.agent.values.plan import Object


@dataclass(frozen=True, slots=True)
class ApplyObject:
    """An action that writes ``obj`` by a server-side apply."""

    obj: Object


@dataclass(frozen=True, slots=True)
class CreateKeySecret:
    """An action that creates this Secret with a new key, unless it exists."""

    secret: Object


@dataclass(frozen=True, slots=True)
class DeleteObject:
    """An action that deletes the object with this ``uid``, and never a later one of the same name."""

    kind: str
    name: str
    uid: str | None


@dataclass(frozen=True, slots=True)
class SetLabels:
    """An action that sets labels of an object, and removes those whose value is None."""

    kind: str
    name: str
    labels: Mapping[str, str | None]


@dataclass(frozen=True, slots=True)
class SetAnnotations:
    """An action that sets annotations of an object."""

    kind: str
    name: str
    annotations: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class CreatePod:
    """An action that creates a pod which runs once."""

    pod: Object
