"""What a backend knows about one client, and what it can be told to do with it."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Protocol

from umbel.common.contracts.failure_report import CODE, DATA, MEMORY, MODEL, POLICY, Failure
from umbel.status import reasons
from umbel_operator.agent.values.identity import PrivateKey
from umbel_operator.agent.values.plan import Clocks, Draft
from umbel_operator.agent.values.snapshot_state import SnapshotState
from umbel_operator.api.client_status import MOST_LACKING
from umbel_operator.api.conditions import Condition

GPU_MISSING = "gpu-missing"  # a client makes this file in its state directory
PRIVACY = "privacy.json"  # beside the client's key
RECOVERED_SECONDS = 600.0  # a client that was killed for using too much runs well until its next task
GOING_SECONDS = 2.0  # how often an object that is being deleted is checked

GAVE_UP = {  # the reason and the message of the condition Ready
    CODE: (
        reasons.CODE_FAILED,
        "the job's code failed before the client could take part; its log in the silo says why",
    ),
    MEMORY: (
        reasons.OUT_OF_MEMORY,
        "the client runs out of memory or is killed; check its memory in spec.silos[].resources",
    ),
    DATA: (reasons.DATA_NOT_USABLE, "the silo's data is missing, empty or not as the job declares; its log says which"),
    POLICY: (reasons.REFUSED, "the client refuses a job that is not as the silo has approved it; its log says why"),
}


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """A backend's explanation of why a client is or is not running.

    Attributes:
        again: Seconds after which the diagnosis may change without any event.
        failure: Set if the client has given up, or was killed for using too much memory.
        exact_reason: A reason that says more than that of ``ready``.
        lacking: Set if the client cannot be placed. By these resources the hub lets jobs take turns.
    """

    ready: Condition
    again: float | None = None
    failure: Failure | None = None
    exact_reason: str = ""
    lacking: tuple[str, ...] | None = None


def ready(reason: str, message: str) -> Diagnosis:
    return Diagnosis(Condition("Ready", "True", reason, message))


def not_ready(reason: str, message: str, again: float | None = None) -> Diagnosis:
    return Diagnosis(Condition("Ready", "False", reason, message), again)


def not_placed(reason: str, message: str, resources: Iterable[str] = (), again: float | None = None) -> Diagnosis:
    """Returns the diagnosis of a client for which the silo has no room, with the resources that are known to lack."""
    lacking = tuple(sorted(set(resources))[:MOST_LACKING])
    shortage = f": not enough {', '.join(lacking)}" if lacking else ""
    return Diagnosis(Condition("Ready", "False", reason, message + shortage), again, lacking=lacking)


def failed(reason: str, message: str, why: str) -> Diagnosis:
    """Returns the diagnosis of a client that has failed.

    Args:
        why: The reason of the `Failure`.
    """
    return Diagnosis(not_ready(reason, message).ready, failure=Failure(why))


def gave_up(message: str, shares_exceptions: bool) -> Diagnosis | None:
    """Reads the message that a client leaves with exit code 2. Returns None if it names no failure. The user's code can
    write that message too, so the site's setting is applied here once more."""
    failure = Failure.in_message(message)
    if failure is None:
        return None
    # The status has no room for the reason Model, or for a code. The client tells its server both.
    failure = Failure(CODE if failure.reason == MODEL else failure.reason, failure.exception)
    return Diagnosis(not_ready(*GAVE_UP[failure.reason]).ready, failure=failure.shared(shares_exceptions))


class ManagedClient(Protocol):
    """One client in the silo, as its backend has observed it. Pure: methods add the actions to a draft, and the backend
    carries them out later.

    Key, start and model are those of the FederatedClient's own job. What an earlier job of the same name has left is
    removed by `remove_earlier_jobs`.
    """

    @property
    def key(self) -> PrivateKey | None:
        """The client's key; None if there is no usable one."""
        ...

    @property
    def first_started(self) -> float | None:
        """When the client was first started here, in seconds since the epoch; None if it was not."""
        ...

    @property
    def state_id(self) -> str:
        """An id that distinguishes the client's state from a new one that replaces it after a loss; "" until
        `make_state` has made it."""
        ...

    @property
    def runs(self) -> bool:
        """Whether a client was started that may still bring the final model. That includes a paused one."""
        ...

    @property
    def pause(self) -> str:
        """An ID that differs for each pause, if the client has paused and was not started again; otherwise ""."""
        ...

    @property
    def is_pending(self) -> bool:
        """Whether a client was started and none runs yet."""
        ...

    @property
    def final_round(self) -> int | None:
        """The round of the final model, if the client has ended and its state holds the model."""
        ...

    @property
    def rounds_sent(self) -> str | None:
        """The rounds for which the client has sent an update, such as "1-4,6"; None until it has ended and said so."""
        ...

    @property
    def rounds_until_stopped(self) -> Mapping[str, str]:
        """The same by the job's uid, of clients that were stopped or killed before their job's end. It is also known
        when the FederatedClient is gone."""
        ...

    @property
    def code_failed(self) -> bool:
        """Whether the client has ended without a model and reported that the user's code had failed."""
        ...

    @property
    def has_remains(self) -> bool:
        """Whether something exists that has to be removed."""
        ...

    @property
    def snapshot_state(self) -> SnapshotState | None:
        """Where the snapshot of the client's dataset stands; None if that is no database."""
        ...

    def take_snapshot(self, now: float, draft: Draft) -> None:
        """Takes the next step towards the snapshot, if one is due."""
        ...

    def remove_snapshots(self, draft: Draft) -> None:
        """Removes the snapshot once the client has ended, and stops its query."""
        ...

    def remove_earlier_jobs(self, draft: Draft) -> None:
        """Removes what an earlier job of the same name has left, because its key and its state must not be used."""
        ...

    def make_key(self, draft: Draft) -> None:
        """Makes a new key in place of any other. The next reconcile follows at once."""
        ...

    def make_state(self, draft: Draft) -> None:
        """Creates the state before the first start, because the grant of a job with terms is bound to one state."""
        ...

    def install(self, draft: Draft, privacy: str) -> None:
        """Stores the hub's certificate and the `PrivacyFile`, if there is one, beside the key, unless they are
        there."""
        ...

    def run(self, wanted: bool, draft: Draft) -> None:
        """Starts, updates or stops the client, which also ends its pause. Its secrets stay."""
        ...

    def keep_paused(self, draft: Draft) -> None:
        """Frees whatever a paused client still holds. Its `pause` stays."""
        ...

    def stop(self, draft: Draft) -> None:
        """Stops the client and removes its secrets and its snapshot, also those of earlier jobs. Its state stays."""
        ...

    def retain_or_remove_state(self, draft: Draft) -> None:
        """Marks the state as retained, or removes it, as the site file says."""
        ...

    def diagnose(self, clocks: Clocks) -> Diagnosis:
        """Returns what the client is doing, if it is meant to run. The hub reads the diagnosis. So it never repeats
        text of the user's code, a registry or a scheduler: reasons are constants, and messages contain at most
        numbers."""
        ...


def without_gpu() -> Diagnosis:
    return ready(
        reasons.GPU_NOT_VISIBLE, "the client runs, but does not see the GPU that it has requested; see its log"
    )
