"""The categories of a silo's reasons. Code decides by the category, so that a new reason needs no new branch."""

from enum import StrEnum


class Category(StrEnum):
    """What a reason means for the job.

    Attributes:
        counted_as: The key in the job's ``status.silosNotReady``, which is also the label of the hub's metric. If it is
            empty, the silo counts as Failing, or as Refused if it does not accept the job.
        needs_action: Whether somebody has to act. The hub then records a Warning Event, and the silo's dashboard shows
            the client as Failing instead of Waiting.
        meaning: The description in the manual.
    """

    counted_as: str
    needs_action: bool
    meaning: str

    def __new__(cls, value: str, counted_as: str = "", needs_action: bool = False, meaning: str = "") -> Category:
        member = str.__new__(cls, value)
        member._value_ = value
        member.counted_as, member.needs_action, member.meaning = counted_as, needs_action, meaning
        return member

    RUNNING = "Running", "", False, "The client may run, or is running."
    IDLE = "Idle", "", False, "The job has no work for the client."
    APPROVAL = "Approval", "ApprovalPending", False, "The job waits for the silo's administrator."
    TURN = "Turn", "WaitingForTurn", False, "Other jobs come first in the silo."
    PENDING = "Pending", "Starting", False, "The client has not been placed yet."
    STARTING = "Starting", "Starting", False, "The client is about to connect."
    QUEUED = "Queued", "Queued", False, "The client waits for the site's scheduler, and a round that needs it waits."
    REQUEUING = "Requeuing", "Queued", False, "The client is between two allocations, and a round that needs it waits."
    HELD = "Held", "Queued", True, "The client stays in the queue until the site's administrator acts."
    DENIED = "Denied", "Refused", True, "The silo's administrator has denied the job."
    REFUSED = "Refused", "Refused", True, "The silo's site file or its agent refuses the job."
    NOT_ADMITTED = "NotAdmitted", "NotAdmitted", True, "The hub does not let the job use the silo."
    SILENT = "Silent", "AgentSilent", True, "The silo's agent does not report. Its client may still be training."
    BLOCKED = "Blocked", "Failing", True, "The client cannot be started."
    CRASHED = "Crashed", "Failing", True, "The client has exited with a fault, and its log says why."
    UNKNOWN = "Unknown", "", True, "The reason comes from another release, and is shown as it is."

    @property
    def is_in_queue(self) -> bool:
        return self in (Category.QUEUED, Category.HELD)
