"""Decides which model volumes `umbel model prune` removes. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from umbel.common.contracts import job_states
from umbel_operator.api import names
from umbel_operator.api.conditions import seconds
from umbel_operator.api.stored_status import read_summary, state_of
from umbel_operator.cli.results.job_results import has_results
from umbel_operator.cli.results.volumes import ModelVolume
from umbel_operator.hub.planning.deleted_job import is_untrained
from umbel_operator.kube import Object


@dataclass(frozen=True, slots=True)
class PruneScope:
    """The command's options. ``older_than`` is in seconds."""

    older_than: int
    all_users: bool
    include_newest: bool
    include_unfetched: bool
    include_unknown: bool


class PlannedVolume(NamedTuple):
    """The volume of a deleted job, which is removed unless it has a ``keep_reason``."""

    volume: ModelVolume
    keep_reason: str


def plan_pruning(
    volumes: Sequence[ModelVolume], jobs: Sequence[Object], scope: PruneScope, *, caller: str, now: float
) -> list[PlannedVolume]:
    """Decides about each volume whose job was deleted.

    Args:
        volumes: Volumes of one namespace, the newest last.
        jobs: All jobs of that namespace, listed after the volumes so that no new job is missed.
        caller: The user's name, or "" if it is unknown.
    """
    existing = {names.job_uid(job): job for job in jobs}
    usable = [
        with_job_marks(volume, existing.get(volume.uid)) for volume in volumes if volume.uid and not volume.removing
    ]
    newest = _newest_models([volume for volume in usable if volume.has_final_model or volume.uid not in existing])

    def keep_reason(volume: ModelVolume) -> str:
        for job in jobs:
            if is_continuing(job, volume):
                return f"job {job['metadata']['name']} continues from it"
        if scope.older_than and now - seconds(volume.deleted or volume.finished or volume.created) < scope.older_than:
            return "newer than --older-than"
        return ", ".join(_protections(volume, scope, caller, is_newest=volume.name in newest))

    return [PlannedVolume(volume, keep_reason(volume)) for volume in usable if volume.uid not in existing]


def with_job_marks(volume: ModelVolume, job: Object | None) -> ModelVolume:
    """Adds what the volume's job says about it, if that exists. The volume gets these marks only at the deletion."""
    if job is None:
        return volume
    marks = job["metadata"].get("annotations") or {}
    fetched = volume.fetched or marks.get(names.FETCHED) == volume.uid
    return replace(volume, submitter=marks.get(names.SUBMITTER, ""), fetched=fetched, untrained=is_untrained(job))


def _protections(volume: ModelVolume, scope: PruneScope, caller: str, *, is_newest: bool) -> list[str]:
    """Returns what protects a volume, each with the flag that overrides it."""
    found = []
    if not volume.deleted:
        if not scope.include_unknown:
            found.append("unknown (--include-unknown)")
    else:
        if not (scope.all_users or (caller and volume.submitter == caller)):
            found.append("not yours (--all-users)" if volume.submitter else "no submitter (--all-users)")
        if volume.may_have_model and not (volume.fetched or scope.include_unfetched):
            found.append("not fetched (--include-unfetched)")
    if is_newest and not scope.include_newest:
        found.append("newest model (--include-newest)")
    return found


def _newest_models(volumes: Sequence[ModelVolume]) -> set[str]:
    """Returns the newest volumes of each submitter and job name. Those without a submitter form one group.

    A failed or interrupted job does not displace a complete one, nor does an evaluation or analysis a trained model.
    """
    latest = {(volume.submitter, volume.job): volume.name for volume in volumes if volume.may_have_model}
    by_completion = sorted(volumes, key=lambda volume: volume.finished)
    complete = {(volume.submitter, volume.job): volume.name for volume in by_completion if volume.has_final_model}
    trained = {
        (volume.submitter, volume.job): volume.name
        for volume in by_completion
        if volume.has_final_model and volume.round != 0 and not has_results(volume)
    }
    return {*latest.values(), *complete.values(), *trained.values()}


def is_continuing(job: Object, volume: ModelVolume) -> bool:
    """Whether the job is unfinished, and continues from the job of this volume."""
    earlier = read_summary(job).continues
    continues = earlier.uid == volume.uid if earlier else (job.get("spec") or {}).get("continueFrom") == volume.job
    return continues and not has_ended(job)


def has_ended(job: Object) -> bool:
    return state_of(read_summary(job)) in job_states.ENDED
