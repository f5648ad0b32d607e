"""Follows the job of `umbel submit` to its end, and fetches its results."""

import contextlib
import math
import time
from dataclasses import replace
from functools import partial

from umbel.errors import CliError
from umbel.job import load
from umbel.report import records
from umbel.report.units import quoted, short
from umbel.runner.directory import RunDirectory
from umbel.runner.local import RunOutputs
from umbel.runner.progress import Presenter, Status
from umbel.runner.supervisor import RunResult
from umbel.status.decoder import split_reason
from umbel.status.job_reasons import look_up_failure
from umbel.status.server import ServerStatus
from umbel.submitting import HubPlace, JobGone, find_run
from umbel_operator.api import names
from umbel_operator.cli.job_marks import mark_as_fetched, mark_volume_as_fetched
from umbel_operator.cli.outage_retrier import RECOVERY_SECONDS, OutageRetrier
from umbel_operator.cli.results import job_screen, lost_volume, volumes
from umbel_operator.cli.submit.as_run import JobAsRun, to_status
from umbel_operator.cli.submit.early_reader import EarlyReader
from umbel_operator.cli.submit.hub_run import download_results, download_retained
from umbel_operator.kube import FEDERATED_JOB, Kube, Object


async def follow_to_results(kube: Kube, run: RunDirectory, presenter: Presenter) -> tuple[RunResult, RunOutputs]:
    """Waits for the end of the directory's job, and fills the directory. Raises CliError, ApiError or OSError."""
    async with EarlyReader(kube) as early:
        return await _follow_to_results(kube, run, presenter, early)


async def _follow_to_results(
    kube: Kube, run: RunDirectory, presenter: Presenter, early: EarlyReader
) -> tuple[RunResult, RunOutputs]:
    place = HubPlace.read(run)
    # A hub that has never answered may be a wrong address, so the first request is not repeated for long.
    retrier = OutageRetrier(kube, presenter.note, time.monotonic() + RECOVERY_SECONDS)
    found = await retrier.call(partial(kube.get, FEDERATED_JOB, place.name, place.namespace))
    retrier.deadline = math.inf
    job = None
    if found and names.job_uid(found) == run.facts.uid:
        job = await _wait_for_end(retrier, found, presenter, early)
    every_volume = await retrier.call(partial(volumes.find, kube, place.namespace, place.name))
    if job is None:
        current = await retrier.call(partial(kube.get, FEDERATED_JOB, place.name, place.namespace))
        volume = _choose_retained(every_volume, run, place, kube.access.server, current)
        written = await retrier.call(partial(download_retained, kube, volume, run), uses_pods=True)
        await retrier.call(
            partial(mark_volume_as_fetched, kube, volume.name, volume.namespace, volume.uid, submitter=volume.submitter)
        )
    elif await lost_volume.has_lost_volume(kube, job):
        raise JobGone(f"{place.name}: has ended, but {lost_volume.ADVICE}")
    else:
        reader = await early.take()
        try:
            written = await retrier.call(partial(download_results, kube, job, run, reader), uses_pods=True)
        except CliError as error:
            raise CliError(f"{place.name}: {job_screen.headline(job)}\nits results were not fetched: {error}") from None
        await retrier.call(partial(mark_as_fetched, kube, job))
    status = _read_final_status(run, job)
    presenter.show(status)
    earlier = [volume for volume in every_volume if volume.uid != run.facts.uid and not volume.removing]
    if earlier:
        presenter.note(_describe_leftovers(earlier, place))
    reason, _ = split_reason(run.facts.reason)
    outcome = "Misconfigured" if look_up_failure(reason).is_misconfiguration else run.facts.outcome
    return RunResult(outcome, run.facts.reason, status), written


async def _wait_for_end(retrier: OutageRetrier, job: Object, presenter: Presenter, early: EarlyReader) -> Object | None:
    """Returns the ended job; None if it was deleted first, as ``ttlSecondsAfterFinished`` may do between two looks."""
    shown = JobAsRun(presenter)
    with contextlib.suppress(CliError):
        ended = await early.follow_job(retrier, job, shown.show)
        shown.show(ended)
        return ended
    return None


def _choose_retained(
    every_volume: list[volumes.ModelVolume], run: RunDirectory, place: HubPlace, server: str, current: Object | None
) -> volumes.ModelVolume:
    """Returns the volume of a job that was deleted after its end. Raises CliError if there is none.

    Args:
        current: The job that has the name now, if any.
    """
    volume = next((volume for volume in every_volume if volume.uid == run.facts.uid and not volume.removing), None)
    if volume is None and server != place.server:
        raise CliError(f"{place.name}: is on the hub {place.server}, not on {server}; specify that hub's context")
    if volume is None and current is not None and names.job_uid(current) != run.facts.uid:
        advice = f"see that job with `umbel status {place.name} -n {place.namespace}`"
        if later_run := find_run(place.name, names.job_uid(current)):
            advice += f"; its run directory is {quoted(short(later_run))}"
        raise JobGone(f"{place.name}: was replaced by a later job of that name, and has left no volume; {advice}")
    if volume is None:
        raise JobGone(f"{place.name}: was deleted, and has left no volume; submit it again")
    if not (volume.has_final_model or volume.failure):
        command = f"umbel model get {place.name} -n {place.namespace} --uid {volume.uid[:8]}"
        raise JobGone(
            f"{place.name}: was deleted before it finished; `{command}` fetches its last model, if it had one"
        )
    return volume


def _read_final_status(run: RunDirectory, job: Object | None) -> Status:
    """Returns the last status, with all rounds from the directory."""
    history = tuple(records.read(run.history))
    status: Status = to_status(job) if job else ServerStatus(phase=run.facts.outcome)
    return replace(
        status,
        round=max((record.round for record in history if record.committed), default=0),
        total=load(run.job).spec.round_cap,
        history=history,
        initial=records.read_initial(run.initial_evaluation),
    )


def _describe_leftovers(earlier: list[volumes.ModelVolume], place: HubPlace) -> str:
    count = "1 volume" if len(earlier) == 1 else f"{len(earlier)} volumes"
    command = f"umbel model prune {place.name} -n {place.namespace}"
    return f"earlier jobs named {place.name} have left {count} on the hub; `{command}` frees any that are yours"
