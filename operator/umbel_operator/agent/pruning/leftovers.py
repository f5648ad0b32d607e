"""Decides which job state and which images a silo no longer needs."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass

from umbel_operator.agent.audit import entries
from umbel_operator.agent.audit.chain import Entry
from umbel_operator.agent.pruning.hub_usage import HubUsage
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.api.conditions import seconds


@dataclass(frozen=True, slots=True)
class Leftover:
    """The state of a deleted job, or an image that the agent has pulled.

    Attributes:
        name: Describes it for the administrator.
        size: In bytes.
        since: The Unix time at which the job was deleted, or the image was pulled.
        keep_reason: Why it has to stay, or "".
        entry: The audit entry for its removal, which also identifies it.
        remove: Removes it, and may be repeated after an interruption.
        has_newest_model: Whether it holds the newest final model of its job name.
    """

    name: str
    size: int
    since: float
    keep_reason: str
    entry: Entry
    remove: Callable[[], Awaitable[object]]
    has_newest_model: bool = False


def describe_state(owner: Owner) -> str:
    return f"state of {owner.job_namespace}/{owner.job} ({owner.job_uid[:8]})"


def job_exists(owner: Owner, hubs: Sequence[HubUsage]) -> bool:
    return any(owner.job_uid in hub.jobs for hub in hubs)


def reason_to_keep_state(owner: Owner, hubs: Sequence[HubUsage]) -> str:
    """Returns why the state of a deleted job has to stay, or ""."""
    for hub in hubs:
        if owner.job_uid in hub.continued:
            return f"job {hub.continued[owner.job_uid]} continues from it"
    return "" if owner.retained else "the agent has not removed its client yet"


def deletion_times(recorded: Iterable[Entry]) -> dict[str, float]:
    """Returns when each job's client was removed, or replaced by that of a later job, by the job's uid."""
    current: dict[str, str] = {}  # the job's uid, by the client's name
    times = {}
    for entry in recorded:
        if entry["audit"] in (entries.ALLOWED, entries.REFUSED, entries.GONE):
            if previous := current.get(entry["name"]):
                times[previous] = seconds(entry["time"])
            current[entry["name"]] = entry.get("uid", "")
    return times
