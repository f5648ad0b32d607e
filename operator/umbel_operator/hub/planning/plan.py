"""The plan of a reconcile of a FederatedJob: actions that are carried out in order and may be repeated."""

from dataclasses import dataclass, replace
from typing import Any, Literal

from umbel.common.contracts import job_states
from umbel_operator.hub.job_queue import Turn
from umbel_operator.hub.observed import Key, ServerInstructions

Object = dict[str, Any]

RESYNC_SECONDS = 600.0  # the time between two reconciles of a job while nothing happens
REST_SECONDS = 3600.0  # the same for a job that is suspended or has ended, because there may be thousands of them


@dataclass(frozen=True, slots=True)
class Apply:
    """An action that writes ``obj``.

    Attributes:
        uid: The uid of the existing object, which belongs to the job. None if the object does not exist yet.
    """

    obj: Object
    uid: str | None = None


@dataclass(frozen=True, slots=True)
class Delete:
    """An action that deletes an object.

    Attributes:
        force: Whether to skip waiting for the object's node, because the node does not answer.
    """

    kind: str
    namespace: str
    name: str
    uid: str | None = None
    force: bool = False


@dataclass(frozen=True, slots=True)
class Orphan:
    """An action that removes the owners of the object with this uid, so that the job can adopt it."""

    kind: str
    namespace: str
    name: str
    uid: str


@dataclass(frozen=True, slots=True)
class InstructServer:
    """An action that tells the job's server which silos are members, and the settings that may change while the job
    runs."""

    instructions: ServerInstructions


@dataclass(frozen=True, slots=True)
class RecordEvent:
    """An action that records an Event about the job."""

    type: Literal["Normal", "Warning"]
    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class SetStatus:
    """The action that writes the job's status."""

    status: Object


Action = Apply | Delete | Orphan | InstructServer | RecordEvent | SetStatus


@dataclass(frozen=True, slots=True)
class JobPlan:
    """The result of reconciling one job: the actions to carry out, in order.

    Attributes:
        again: The seconds after which something may change without any other event.
        settled: The objects that are already up to date.
        lingers: Whether the job has ended while its server still sends the final model to the silos.
        turn: The job's position in the hub's queue, or None if the job needs no silo now.
    """

    actions: tuple[Action, ...] = ()
    again: float = RESYNC_SECONDS
    delete_job: bool = False
    settled: tuple[Key, ...] = ()
    lingers: bool = False
    turn: Turn | None = None

    @property
    def changes(self) -> bool:
        """Whether objects are written or deleted. The rest of the job may depend on the addresses that they get."""
        return any(isinstance(action, Apply | Delete) for action in self.actions)


def objects_first(plan: JobPlan) -> JobPlan:
    """Reduces the plan of a job's first reconcile to the creation of its objects, if there are any. The next reconcile
    follows at once and writes the status. A job that has ended keeps its whole plan, so that its outcome is
    recorded."""
    ends = any(
        condition["type"] in job_states.ENDED
        for action in plan.actions
        if isinstance(action, SetStatus)
        for condition in action.status.get("conditions", ())
    )
    if ends or not plan.changes:
        return plan
    return replace(plan, actions=tuple(action for action in plan.actions if isinstance(action, Apply | Delete)))
