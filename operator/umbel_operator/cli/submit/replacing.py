"""Decides whether `umbel submit` may delete the job that has the new job's name, and replaces that job."""

import asyncio
import contextlib
from collections.abc import Mapping

import click

from umbel.common.contracts.failure_report import bounded
from umbel.common.contracts.job_states import ENDED
from umbel.errors import CliError
from umbel.report.units import quoted, short
from umbel.status import job_reasons as reasons
from umbel.status.job_reasons import look_up_state
from umbel.status.reasons import NO_SUCH_SILO, UNKNOWN_DATASET
from umbel.status.silos import UNKNOWN, SiloRow, mistakes
from umbel.submitting import find_run
from umbel_operator.api import names
from umbel_operator.api.conditions import seconds
from umbel_operator.api.silo_status import read_silo_status
from umbel_operator.api.stored_status import read_status, read_summary, state_of
from umbel_operator.cli.job_marks import find_caller, submitter_of
from umbel_operator.cli.overview import job_state
from umbel_operator.cli.prune_options import has_terminal
from umbel_operator.cli.results import job_report, volumes
from umbel_operator.cli.results.lost_volume import has_lost_volume
from umbel_operator.cli.results.model import RELEASE_SECONDS
from umbel_operator.cli.submit import creating
from umbel_operator.cli.submit.blocking import BlockingHub
from umbel_operator.cli.submit.hub_run import find_volume
from umbel_operator.hub.planning.deleted_job import keeps_volume
from umbel_operator.kube import FEDERATED_JOB, PVC, SILO, ApiError, Kube, Object

HANDOVER_POLL_SECONDS = 0.25
READ_SECONDS = 20.0  # a volume that cannot be read within this time is kept


def check_name(
    hub: BlockingHub, name: str, namespace: str | None, *, replace: bool, yes: bool, datasets: Mapping[str, str]
) -> str:
    """Checks that the job of this name may be deleted. Asks first if it is another user's, or a model would be lost.

    Args:
        yes: Whether that is confirmed already.
        datasets: The new job's dataset by silo. A mistake in them is reported while the earlier job still exists.

    Returns:
        The uid of the job whose deletion the user has confirmed, or "".

    Raises:
        CliError: As in `find_replaceable`, or the user has declined or cannot be asked.
    """

    async def find_job_to_confirm(kube: Kube) -> tuple[Object, str] | None:
        job = await find_replaceable(kube, name, namespace, replace=replace)
        if job is None:
            return None
        await _warn_of_unknown_names(kube, datasets)
        if replace and await _needs_confirmation(kube, job, await find_caller(kube)):
            return job, await _describe_loss(kube, job)
        return None

    found = hub.call(find_job_to_confirm)
    if found is None:
        return ""
    job, loss = found
    # The question is asked outside the hub's thread, where Ctrl-C could not end it.
    facts = f"job {name} was submitted by {_describe_owner(job)}, and is {job_state(job)}; {loss}"
    if not yes and not has_terminal():
        raise CliError(f"metadata.name: the {facts}; add --yes to delete it, or give your job another name")
    if not yes and not click.confirm(f"The {facts}. Delete it?", err=True):
        raise CliError(f"metadata.name: the job {name} was not deleted; give your job another name")
    return str(job["metadata"]["uid"])


async def replace_job(
    kube: Kube, manifest: Object, namespace: str | None, *, replace: bool, confirmed_uid: str
) -> Object:
    """Creates the job, after deleting the job that `find_replaceable` returns. Raises CliError or ApiError.

    Args:
        confirmed_uid: The result of `check_name`. Another user may have taken the name since then, during the build.
    """
    job = await creating.complete_manifest(kube, manifest, namespace)
    meta = job["metadata"]
    # A manifest copied from a colleague's job would otherwise let that colleague replace the new job.
    caller = await find_caller(kube)
    if caller and submitter_of(job) != caller:
        click.echo(f"the manifest names {submitter_of(job)} in {names.SUBMITTER}; submitting as {caller}", err=True)
        meta["annotations"][names.SUBMITTER] = caller
    await creating.create_as_dry_run(kube, job)  # a job that the hub rejects must not cost the earlier job
    name = meta.get("name")
    earlier = await find_replaceable(kube, name, meta["namespace"], replace=replace) if name else None
    if earlier is None:
        return await kube.create(job)

    if earlier["metadata"]["uid"] != confirmed_uid and await _needs_confirmation(kube, earlier, caller):
        if _is_own(earlier, caller):
            fault = f"the job {name} has trained a model in the meantime, which would be lost"
            raise CliError(f"metadata.name: {fault}; fetch it, or run the command again")
        fault = f"{_describe_owner(earlier)} has submitted a job {name} in the meantime"
        raise CliError(f"metadata.name: {fault}; give your job another name")
    owner = submitter_of(earlier)
    whose = f" of {bounded(owner)}" if owner not in ("", caller) else ""
    await _await_handover(kube, earlier)
    loss = await _describe_loss(kube, earlier)
    has_started = await _may_have_started(kube, earlier)
    click.echo(f"deleting the earlier job {name}{whose}, which is {job_state(earlier)}; {loss}", err=True)
    try:
        await creating.delete_job(kube, name, meta["namespace"], earlier["metadata"]["uid"])
        if not has_started:
            await _remove_unused_volume(kube, earlier)  # first, because the new volume may need its share of a quota
        return await kube.create(job)
    except asyncio.CancelledError:  # Ctrl-C
        stopped = f"Stopped between deleting the earlier job {name} and creating the new one"
        click.echo(f"{stopped}. To submit the new job, run the same command again.", err=True)
        raise


async def find_replaceable(kube: Kube, name: str, namespace: str | None, *, replace: bool) -> Object | None:
    """Returns the job that has this name now, if there is one.

    Raises:
        CliError: ``replace`` is false, and the job is not the caller's, has not ended, has results that were not
            fetched, or is needed by an unfinished job.
    """
    namespace = creating.choose_namespace(kube, namespace)
    job = await kube.get(FEDERATED_JOB, creating.checked_name("metadata.name", name), namespace)
    if job is None or replace or "deletionTimestamp" in job["metadata"]:
        return job
    if not _is_own(job, await find_caller(kube)):
        raise CliError(f"metadata.name: the hub has a job {name} that {_describe_other_users_job(job)}")
    objection = _check_fetched(job)
    if objection and await has_lost_volume(kube, job):
        objection = f"is {job_state(job)}, and whose volume was removed with its results; give your job another name"
    objection = objection or _check_dependents(job, await kube.list(FEDERATED_JOB, namespace))
    if objection:
        raise CliError(f"metadata.name: the hub has a job {name} that {objection}, or delete it with --replace")
    return job


async def _warn_of_unknown_names(kube: Kube, datasets: Mapping[str, str]) -> None:
    """Warns of silos and datasets that the hub does not list. The list may lag behind a site file, so it only warns."""
    try:
        silos = {silo["metadata"]["name"]: read_silo_status(silo).datasets for silo in await kube.list(SILO)}
    except ApiError:  # the author role alone does not allow it; the new job's status will have the warning
        return
    for name, dataset in datasets.items():
        if name not in silos:
            reason = NO_SUCH_SILO
        elif (offered := silos[name]) is not None and dataset not in offered:
            reason = UNKNOWN_DATASET
        else:
            continue
        (text,) = mistakes([SiloRow(name, UNKNOWN, reason=reason)])
        click.echo(f"warning: {text}", err=True)


async def _describe_loss(kube: Kube, job: Object) -> str:
    """Says what deleting the job does to its model."""
    if await has_lost_volume(kube, job):
        return "its volume was already removed"
    if keeps_volume(job):
        return "any model that it has trained stays on the hub"
    unfetched = "" if _is_fetched(job) else ", and its submitter has not fetched it"
    return f"its model on the hub will be lost, because spec.model.retain is false{unfetched}"


def _is_fetched(job: Object) -> bool:
    return _annotation(job, names.FETCHED) == names.job_uid(job)  # a mark copied from another job has another uid


def _annotation(job: Object, key: str) -> str:
    return str((job["metadata"].get("annotations") or {}).get(key, ""))


def _is_own(job: Object, caller: str) -> bool:
    """Whether the job is known to be the caller's."""
    if owner := submitter_of(job):
        return owner == caller
    # On a hub that does not tell users their names, the run directory is the only evidence.
    return not caller and find_run(job["metadata"]["name"], names.job_uid(job)) is not None


async def _needs_confirmation(kube: Kube, job: Object, caller: str) -> bool:
    if "deletionTimestamp" in job["metadata"]:
        return False
    return not _is_own(job, caller) or await _loses_only_copy(kube, job)


async def _loses_only_copy(kube: Kube, job: Object) -> bool:
    """Whether deleting the job may delete a model that was neither fetched nor uploaded."""
    is_uploaded = read_summary(job).condition(reasons.OUTPUT_WRITTEN).is_true
    if keeps_volume(job) or _is_fetched(job) or is_uploaded or await has_lost_volume(kube, job):
        return False
    return await _may_have_started(kube, job)


def _describe_owner(job: Object) -> str:
    return bounded(submitter_of(job)) or "an unknown user"


def _describe_other_users_job(job: Object) -> str:
    """Returns the objection to deleting a job that is not known to be the caller's, and its remedy."""
    if submitter_of(job):
        return f"{_describe_owner(job)} has submitted; give your job another name"
    return (
        "names no submitter, and may be another user's; give your job another name, or, if it is yours, add --replace"
    )


def _check_fetched(job: Object) -> str:
    """Returns an objection and its remedy unless the job has ended and its results were fetched."""
    meta = job["metadata"]
    state = job_state(job)
    if state not in ENDED:
        fault = f"has not ended ({state})"
    elif not _is_fetched(job):
        fault = f"is {state}, and whose results `umbel submit` has not fetched"
    else:
        return ""
    if run := find_run(meta["name"], names.job_uid(job)):
        return f"{fault}; resume it with `umbel submit --resume {quoted(short(run))}`"
    return f"{fault}; see it with `umbel status {meta['name']} -n {meta['namespace']}`"


def _check_dependents(job: Object, others: list[Object]) -> str:
    """Returns an objection and its remedy if an unfinished job continues from this job."""
    for other in others:
        recorded = read_summary(other).continues
        if recorded:
            continues = recorded.uid == names.job_uid(job)
        else:
            continues = other["spec"].get("continueFrom") == job["metadata"]["name"]
        if continues and job_state(other) not in ENDED:
            name = other["metadata"]["name"]
            owner = _describe_owner(other)
            return f"the unfinished job {name} of {owner} continues from; wait for {name}, give your job another name"
    return ""


async def _await_handover(kube: Kube, job: Object) -> None:
    """Waits while silos download a Complete job's final model, until `RELEASE_SECONDS` after the job's end."""
    if not _is_handing_over(job):
        return
    meta = job["metadata"]
    remaining = min(RELEASE_SECONDS, seconds(read_summary(job).completion_time) + RELEASE_SECONDS - kube.now())
    if remaining <= 0:
        return
    click.echo(f"waiting up to {remaining:.0f} s for silos to download the earlier job's final model", err=True)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(remaining):
            while True:
                live = await kube.get(FEDERATED_JOB, meta["name"], meta["namespace"])
                if live is None or live["metadata"]["uid"] != meta["uid"] or not _is_handing_over(live):
                    return
                await asyncio.sleep(HANDOVER_POLL_SECONDS)


def _is_handing_over(job: Object) -> bool:
    """Whether a silo still lacks the final model. The operator stops the server as soon as none does.

    The devices of a pool are not awaited, because they get the next job's model.
    """
    if job_state(job) != reasons.COMPLETE or "pool" in job["spec"]:
        return False
    server = read_summary(job).condition(reasons.SERVER_READY)
    return bool(server) and server.reason != reasons.ENDED


async def _may_have_started(kube: Kube, job: Object) -> bool:
    """Whether the job's volume may hold a round or a result. In doubt, the answer is yes."""
    status = read_status(job)
    state = state_of(status)
    # status.model also describes the initial model, as round 0.
    has_results = status.history or status.initial_metrics or (status.model and status.model.round)
    if has_results or status.round.number or state in (reasons.TRAINING, reasons.COMPLETE):
        return True
    is_restored = names.job_uid(job) != job["metadata"]["uid"]  # its volume may be newer than the backup
    if look_up_state(state).is_held and not is_restored:
        return False
    # A server trains on while the operator is down or cannot reach it, so only the volume can tell.
    try:
        async with asyncio.timeout(READ_SECONDS):
            volume = await find_volume(kube, job)
            paths = (job_report.HISTORY, job_report.INITIAL)
            return volume is not None and bool(await volumes.read_files(kube, volume, volume.image, *paths))
    except ApiError, CliError, TimeoutError:
        return True


async def _remove_unused_volume(kube: Kube, deleted: Object) -> None:
    """Removes the volume of a deleted job that had not started. A failure does not stop the submission."""
    try:
        volume = await find_volume(kube, deleted)
        if volume is not None and not volume.has_final_model:
            await kube.delete(PVC, volume.name, volume.namespace)
            click.echo(f"removed its volume {volume.name}, because the job had not started", err=True)
    except ApiError as error:
        click.echo(f"the earlier job's unused volume was not removed: {error}", err=True)
