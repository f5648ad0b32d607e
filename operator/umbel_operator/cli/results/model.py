"""``umbel model``: the models of the hub's jobs, their reports and logs, also of jobs that were deleted."""

import asyncio
import json
import re
import time
from collections.abc import Awaitable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from umbel.analytics.report.export import export
from umbel.analytics.report.training_export import export_training
from umbel.cli.options import OUT, add_alias
from umbel.common import kept_log
from umbel.common.contracts import job_states
from umbel.errors import CliError
from umbel.manifest.checks.programs import runs_program
from umbel.manifest.fields.scalars import LABEL
from umbel.report.energy.settings import Energy
from umbel.report.energy.settings import read as read_energy
from umbel.report.page import render
from umbel.status import job_reasons as reasons
from umbel_operator.api import names
from umbel_operator.api.conditions import seconds
from umbel_operator.api.stored_status import read_summary, state_of
from umbel_operator.cli.job_marks import find_caller, mark_as_fetched, mark_volume_as_fetched
from umbel_operator.cli.json_output import JSON, print_json
from umbel_operator.cli.options import CONTEXT, KUBECONFIG, with_hub
from umbel_operator.cli.output import is_special
from umbel_operator.cli.prune_options import DRY_RUN, OLDER_THAN, YES, confirm_removal, describe_action, has_terminal
from umbel_operator.cli.results import job_report, job_results, volumes
from umbel_operator.cli.results.model_list import VolumeList
from umbel_operator.cli.results.pruning import (
    PlannedVolume,
    PruneScope,
    has_ended,
    is_continuing,
    plan_pruning,
    with_job_marks,
)
from umbel_operator.cli.table import show
from umbel_operator.kube import FEDERATED_JOB, PVC, ApiError, Kube, Object, volume_reader
from umbel_operator.kube.volume_reader import POLL_SECONDS

REMOVE_SECONDS = 5.0
USUAL_RELEASE_SECONDS = 5.0  # a shorter wait is not worth a line
RELEASE_SECONDS = 120.0  # a server that stays longer, for an offline silo, is read while it runs

NAMESPACE = click.option("-n", "--namespace", help="Namespace of the job. Default: the kubeconfig's namespace.")
UID = click.option("--uid", help="Prefix of the job's uid, if several jobs had that name.")


def _job_name(_: click.Context, __: click.Parameter, given: str | None) -> str | None:
    return None if given is None else parse_job_name(given)


def parse_job_name(given: str) -> str:
    """Also accepts the kind before the name, as `kubectl create -o name` prints it."""
    name = re.sub(r"(?i)^(fj|federatedjobs?)(\.[a-z0-9.]+)?/", "", given)
    if not re.fullmatch(LABEL, name):
        local = "a local run has its log and its report in its folder"
        raise CliError(f"{given}: invalid job name; this command is for jobs on a hub, and {local}")
    return name


JOB = click.argument("job", callback=_job_name)


def _labels(_: click.Context, __: click.Parameter, given: tuple[str, ...]) -> dict[str, str]:
    wrong = next((text for text in given if not all(text.partition("=")[:2])), None)
    if wrong:
        raise click.BadParameter(f"{wrong} is not a valid label; use a value like team=research")
    return dict(text.partition("=")[::2] for text in given)


POD_LABELS = click.option(
    "--pod-label",
    "pod_labels",
    multiple=True,
    callback=_labels,
    metavar="KEY=VALUE",
    help="An additional label for the pod that reads the volume; may be repeated.",
)


@click.group("model")
def model() -> None:
    """Download, list and remove the models of jobs.

    A model remains on the hub after its job is deleted.
    """


@model.command("list")
@click.option("-A", "--all-namespaces", is_flag=True, help="List the volumes of all namespaces.")
@JSON
@NAMESPACE
@KUBECONFIG
@CONTEXT
def ls(
    all_namespaces: bool, as_json: bool, namespace: str | None, kubeconfig: Path | None, context: str | None
) -> None:
    """List model volumes."""

    async def work(kube: Kube) -> list[volumes.ModelVolume]:
        return await volumes.find(kube, None if all_namespaces else namespace or kube.access.namespace)

    listed = VolumeList.of(with_hub(kubeconfig, context, work))
    if as_json:
        print_json(listed)
    else:
        listed.print_table()


@model.command("report")
@JOB
@click.option(*OUT, type=click.Path(path_type=Path), help="File to write; <job>.html by default.")
@click.option(
    "--export",
    "folder",
    type=click.Path(path_type=Path),
    metavar="FOLDER",
    help="Also write the results here: tables as CSV, figures as SVG, and notes.txt.",
)
@click.option(
    "--energy",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="File with assumptions for CO2e, like energy.yaml.",
)
@click.option("--image", help="Image of the pod that reads the volume. Default: the operator's, or else the job's.")
@POD_LABELS
@UID
@NAMESPACE
@KUBECONFIG
@CONTEXT
def report(
    job: str,
    out: Path | None,
    folder: Path | None,
    energy: Path | None,
    image: str | None,
    pod_labels: dict[str, str],
    uid: str | None,
    namespace: str | None,
    kubeconfig: Path | None,
    context: str | None,
) -> None:
    """Generate the HTML report of a job.

    The report is the same as `umbel report` generates for a local run.

    A temporary pod reads the history from the model's volume, as for `umbel model get`.
    """
    assumptions = read_energy(energy) if energy else Energy()

    async def work(kube: Kube) -> str:
        found = await readable(kube, namespace or kube.access.namespace, job, uid, pod_labels)
        async with volumes.with_one_pod(found) as volume:
            return await make_page(kube, volume)

    async def make_page(kube: Kube, volume: volumes.ModelVolume) -> str:
        live = await job_of(kube, volume)
        if job_results.has_results(volume):
            results = await job_results.read(kube, volume, image or volume.image)
            silos = await job_report.read_silos(kube, volume, live, image or volume.image)
            page = job_results.page(job, results, silos)
            for path in export(json.loads(results[job_results.RESULT]), folder) if folder else ():
                click.echo(path)
            return page
        if live is not None and runs_program(live["spec"]):
            raise CliError(f"{job}: {volumes.FAULTS['no results']}")
        training = await job_report.read_report(kube, volume, live, image or volume.image, assumptions)
        for path in export_training(training, folder, job) if folder else ():
            click.echo(path)
        return render(training)

    page = with_hub(kubeconfig, context, work)
    target = out or Path(f"{job}.html")
    try:
        target.write_text(page, "utf-8")
    except OSError as error:
        raise CliError(f"{target} cannot be written: {error.strerror}; choose another with --out") from error
    click.echo(target)


@model.command("get")
@JOB
@click.option(
    *OUT,
    "output",
    type=click.Path(path_type=Path),
    help="File to write; <job>.safetensors or <job>-best.safetensors by default. For results it is a "
    "folder; <job> by default.",
)
@click.option("--best", is_flag=True, help="Copy the model that evaluated best, which spec.model.keep has kept.")
@click.option("--image", help="Image of the pod that reads the volume. Default: the operator's, or else the job's.")
@POD_LABELS
@UID
@NAMESPACE
@KUBECONFIG
@CONTEXT
def get(
    job: str,
    output: Path | None,
    best: bool,
    image: str | None,
    pod_labels: dict[str, str],
    uid: str | None,
    namespace: str | None,
    kubeconfig: Path | None,
    context: str | None,
) -> None:
    """Download a job's latest model or its results.

    JOB may be complete, running or failed. The model's record is saved next to it, as JOB.record.json. For an analysis
    or a program that is Complete, the results are saved to a folder.

    A temporary pod reads the volume, so you need permission to create and delete pods in the job's namespace, and
    pods/exec.
    """
    out = output or Path(f"{job}-best.safetensors" if best else f"{job}.safetensors")

    async def work(kube: Kube) -> str:
        found = await readable(kube, namespace or kube.access.namespace, job, uid, pod_labels)
        live = await job_of(kube, found)  # before the copy, which is final only if the job had ended by then
        if uid is None:
            await _warn_of_own_earlier_job(kube, with_job_marks(found, live))
        message = await copy(kube, found)
        if not (best or found.has_other_best_model):  # the mark says that the volume has no uncopied model
            await _record_fetch(kube, found, live)
        return message

    async def copy(kube: Kube, found: volumes.ModelVolume) -> str:
        if job_results.has_results(found) and not best:
            results = await job_results.read(kube, found, image or found.image)
            folder = output or Path(job)
            job_results.save(results, folder)
            return f"{folder}: {', '.join(sorted(results))}"
        number, digest = await volumes.fetch(kube, found, out, image or found.image, best=best)
        return f"{out}: round {number}, {digest}" + ("" if found.has_final_model else "; the job is not Complete")

    click.echo(with_hub(kubeconfig, context, work), err=is_special(out))


async def _warn_of_own_earlier_job(kube: Kube, volume: volumes.ModelVolume) -> None:
    """Warns if the job is another user's, and the caller has the volume of an earlier job of that name."""
    earlier = [
        other
        for other in await volumes.find(kube, volume.namespace, volume.job)
        if volume.submitter and other.submitter not in ("", volume.submitter) and not other.removing
    ]
    caller = await find_caller(kube) if earlier else ""
    if own := [other for other in earlier if other.submitter == caller]:
        remedy = f"for your own job of that name, specify --uid: {_listed(own)}"
        click.echo(f"warning: {volume.job} is now a job of {_printable_submitter(volume)}; {remedy}", err=True)


async def _record_fetch(kube: Kube, volume: volumes.ModelVolume, job: Object | None) -> None:
    """Marks a final model as fetched, where the user may. The copy has succeeded, so an error is only a warning."""
    try:
        if job is None:
            await mark_volume_as_fetched(kube, volume.name, volume.namespace, volume.uid, submitter=volume.submitter)
        elif has_ended(job):
            await mark_as_fetched(kube, job)
    except ApiError as error:
        click.echo(f"warning: {volume.job} was not marked as fetched: {error}", err=True)


@click.command("logs")
@JOB
@click.option("--image", help="Image of the pod that reads the volume. Default: the operator's, or else the job's.")
@POD_LABELS
@UID
@NAMESPACE
@KUBECONFIG
@CONTEXT
def logs(
    job: str,
    image: str | None,
    pod_labels: dict[str, str],
    uid: str | None,
    namespace: str | None,
    kubeconfig: Path | None,
    context: str | None,
) -> None:
    """Print the log of a job's server.

    The log includes all restarts, and remains available after the server's pod is deleted.
    """

    async def work(kube: Kube) -> bytes:
        volume = await readable(kube, namespace or kube.access.namespace, job, uid, pod_labels)
        return await volumes.read_files(kube, volume, image or volume.image, *kept_log.parts(f"job/{kept_log.SERVER}"))

    text = with_hub(kubeconfig, context, work)
    if not text:
        why = f"its server has not started (see `kubectl describe fj {job}`)"
        raise CliError(f"{job}: no log found; {why}")
    click.echo(text.decode(errors="replace"), nl=False)


async def readable(
    kube: Kube, namespace: str, job: str, uid: str | None, pod_labels: Mapping[str, str] | None = None
) -> volumes.ModelVolume:
    """Returns the job's model volume once it is safe to copy from.

    If the job has just ended, this waits for its server to exit, because the exit would interrupt a copy.

    Args:
        pod_labels: Extra labels for the pod that reads the volume.

    Raises:
        CliError: If the job's volume cannot be found.
    """
    volume = await volume_of(kube, namespace, job, uid)
    began = time.monotonic()
    has_notified = False
    while await _being_released(kube, volume) and (waited := time.monotonic() - began) < RELEASE_SECONDS:
        if waited >= USUAL_RELEASE_SECONDS and not has_notified:
            click.echo(f"{job}: has ended; waiting until its server has told the silos", err=True)
            has_notified = True
        await asyncio.sleep(POLL_SECONDS)
        volume = await volume_of(kube, namespace, job, volume.uid)
    if not pod_labels:
        return volume
    return replace(volume, pod={**volume.pod, "labels": {**volume.pod.get("labels", {}), **pod_labels}})


async def _being_released(kube: Kube, volume: volumes.ModelVolume) -> bool:
    """Whether the job has ended and its server is about to stop. A server that still serves a pool is not."""
    status = read_summary(await job_of(kube, volume) or {})
    server = status.condition(reasons.SERVER_READY)
    stopped = not server or server.reason == reasons.ENDED
    if state_of(status) == job_states.COMPLETE:
        until = status.devices.handover_until if status.devices else ""
        stays = bool(until) and seconds(until) > time.time()
        return not ((stopped or stays) and volume.has_final_model)
    return state_of(status) == job_states.FAILED and not stopped


async def job_of(kube: Kube, volume: volumes.ModelVolume) -> Object | None:
    """Returns the job that the volume belongs to; None if it was deleted."""
    live = await kube.get(FEDERATED_JOB, volume.job, volume.namespace)
    return live if live is not None and names.job_uid(live) == volume.uid else None


@model.command("remove")
@JOB
@UID
@YES
@NAMESPACE
@KUBECONFIG
@CONTEXT
def rm(
    job: str, uid: str | None, yes: bool, namespace: str | None, kubeconfig: Path | None, context: str | None
) -> None:
    """Permanently delete a job's model volume.

    If several jobs had that name, it asks which one you mean. Without a terminal, it takes the job that exists now.
    It also asks before removing another user's volume or an unfetched model; without a terminal, that needs --yes.
    """
    if uid is None and has_terminal():
        matches = with_hub(
            kubeconfig, context, lambda kube: volumes.find(kube, namespace or kube.access.namespace, job)
        )
        uid = _ask_which_volume(matches)

    async def find_removable(kube: Kube, wanted_uid: str | None) -> volumes.ModelVolume:
        volume = await volume_of(kube, namespace or kube.access.namespace, job, wanted_uid)
        live = await job_of(kube, volume)
        if live is not None and not has_ended(live):
            raise CliError(f"{job}: the job has not finished; delete it first, or wait")
        for other in await _unless_forbidden(kube.list(FEDERATED_JOB, volume.namespace)):
            if _still_needs(other, volume):
                words = f"job {other['metadata']['name']} continues it and has no round yet; wait, or delete that job"
                raise CliError(f"{job}: {words}")
        return with_job_marks(volume, live)

    async def choose(kube: Kube) -> tuple[volumes.ModelVolume, str]:
        volume = await find_removable(kube, uid)
        return volume, await _other_submitter(kube, volume)

    chosen, submitter = with_hub(kubeconfig, context, choose)
    if not _confirm_loss(chosen, submitter, yes=yes):
        click.echo("nothing was removed")
        return

    async def remove(kube: Kube) -> str:
        # The answer may have taken long, so the volume has to qualify again.
        return await _remove(kube, await find_removable(kube, chosen.uid))

    click.echo(f"{chosen.name}: {with_hub(kubeconfig, context, remove)}")


def _confirm_loss(volume: volumes.ModelVolume, other_submitter: str, *, yes: bool) -> bool:
    """Returns whether to remove the volume, and asks if that loses somebody's work.

    Raises:
        CliError: There is no terminal in which to ask.
    """
    losses = [f"belongs to a job that {other_submitter} submitted"] if other_submitter else []
    if volume.may_have_model and not volume.fetched:
        losses.append("has a model that is not marked as fetched")
    if not losses:
        return True
    loss = f"{volume.name} {', and '.join(losses)}"
    if not yes and not has_terminal():
        raise CliError(f"{loss}; add --yes to remove it")
    click.echo(f"warning: {loss}", err=True)
    return yes or click.confirm("Remove it permanently?", err=True)


async def _other_submitter(kube: Kube, volume: volumes.ModelVolume) -> str:
    """Returns the printable name of the volume's submitter, or "" if there is none or it is the caller."""
    return _printable_submitter(volume) if volume.submitter and volume.submitter != await find_caller(kube) else ""


def _printable_submitter(volume: volumes.ModelVolume) -> str:
    return "".join(filter(str.isprintable, volume.submitter))


def _ask_which_volume(found: list[volumes.ModelVolume]) -> str | None:
    """Lets the user choose if there are several volumes, and returns the prefix of its job's uid."""
    if len(found) < 2:
        return None
    VolumeList.of(found).print_table()
    choices = click.Choice([volume.uid[:8] for volume in found])
    return str(click.prompt("UID of the volume to remove", type=choices, show_choices=False, err=True))


def _still_needs(job: Object, volume: volumes.ModelVolume) -> bool:
    return is_continuing(job, volume) and not read_summary(job).round.number


@model.command("prune")
@click.argument("job", required=False, callback=_job_name)
@click.option("--all-users", is_flag=True, help="Also remove the volumes of jobs that you did not submit.")
@click.option("--include-newest", is_flag=True, help="Also remove the newest model of each submitter and job name.")
@click.option("--include-unfetched", is_flag=True, help="Also remove models that their submitter has not fetched.")
@click.option(
    "--include-unknown",
    is_flag=True,
    help="Also remove volumes of jobs deleted before Umbel 0.9, which may be anybody's and may not have been fetched.",
)
@OLDER_THAN
@DRY_RUN
@YES
@NAMESPACE
@KUBECONFIG
@CONTEXT
def prune(
    job: str | None,
    dry_run: bool,
    yes: bool,
    namespace: str | None,
    kubeconfig: Path | None,
    context: str | None,
    **scope: Any,
) -> None:
    """Remove the model volumes of your deleted jobs.

    With JOB, only jobs with that name are considered.

    It lists the volumes, and asks before it removes any. It keeps the newest model of each submitter and name, models
    that their submitter has not fetched, and volumes that an unfinished job continues from.
    """

    async def plan(kube: Kube) -> list[PlannedVolume]:
        return await _plan_pruning(kube, namespace or kube.access.namespace, job, PruneScope(**scope))

    listed = with_hub(kubeconfig, context, plan)
    if listed:
        show([["VOLUME", "SUBMITTER", "DELETED", "SIZE", "ACTION"], *map(_prune_row, listed)])
    sizes = {volume.name: volume.size for volume, keep_reason in listed if not keep_reason}
    if not confirm_removal(len(sizes), _in_gibibytes(sum(sizes.values())), dry_run=dry_run, yes=yes):
        return

    async def remove(kube: Kube) -> None:
        # The answer may have taken long, so each volume has to qualify again.
        current = {volume.name: volume for volume, keep_reason in await plan(kube) if not keep_reason}
        for name in sizes:
            if name in current:
                click.echo(f"{name}: {await _remove(kube, current[name])}")
            else:
                click.echo(f"{name}: skipped, because it changed after the list was shown")

    with_hub(kubeconfig, context, remove)


async def _plan_pruning(kube: Kube, namespace: str, job: str | None, scope: PruneScope) -> list[PlannedVolume]:
    candidates = await volumes.find(kube, namespace, job)
    if job and not candidates:
        click.echo(f"{job}: no model volume in namespace {namespace}; `umbel model list -A` lists all", err=True)
    try:
        jobs = await kube.list(FEDERATED_JOB, namespace)
    except ApiError as error:
        fault = f"nothing was removed, because the jobs of namespace {namespace} cannot be listed ({error})"
        raise CliError(f"{fault}; check that you have the role umbel-job-author there, and try again") from None
    return plan_pruning(candidates, jobs, scope, caller=await find_caller(kube), now=kube.now())


def _prune_row(planned: PlannedVolume) -> list[str]:
    volume = planned.volume
    submitter = _printable_submitter(volume)
    action = describe_action(planned.keep_reason)
    return [volume.name, submitter or "unknown", volume.deleted or "unknown", _in_gibibytes(volume.size), action]


def _in_gibibytes(size: int) -> str:
    return f"{round(size / 2**30, 2):,g}Gi"


async def _unless_forbidden[T](listing: Awaitable[list[T]]) -> list[T]:
    """Ignores a lack of permission, because removing a volume must not require permissions for other objects."""
    try:
        return await listing
    except ApiError as error:
        if error.status != 403:
            raise
        return []


async def _remove(kube: Kube, volume: volumes.ModelVolume) -> str:
    await kube.delete(PVC, volume.name, volume.namespace)
    holders = await _unless_forbidden(volume_reader.release(kube, volume.name, volume.namespace))
    end = time.monotonic() + REMOVE_SECONDS
    while await kube.get(PVC, volume.name, volume.namespace) is not None:
        if time.monotonic() >= end:
            return "is removed as soon as no pod has it mounted" + (f"; now: {', '.join(holders)}" if holders else "")
        await asyncio.sleep(POLL_SECONDS)
    return "removed"


async def volume_of(kube: Kube, namespace: str, job: str, uid: str | None) -> volumes.ModelVolume:
    """Returns the volume of the job with this name, or the one that ``uid`` names. If there is no such job any more,
    returns the volume of an earlier one, if there is only one. Raises CliError."""
    live = await kube.get(FEDERATED_JOB, job, namespace) if uid is None else None
    wanted = uid or (names.job_uid(live) if live is not None else "")
    every = await volumes.find(kube, namespace, job)
    matching = [volume for volume in every if volume.uid.startswith(wanted)]
    if not matching and live is not None:
        others = f"; those of earlier jobs of that name: {_listed(every)}, with --uid" if every else ""
        raise CliError(f"{job}: has no model volume{'' if has_ended(live) else ' yet'}{others}")
    if not matching and every:
        raise CliError(f"{job}: no volume has the uid {uid}; available volumes: {_listed(every)}")
    if not matching:
        raise CliError(f"{job}: no model volume in namespace {namespace}; `umbel model list -A` lists all")
    if len(matching) > 1:
        raise CliError(f"{job}: several jobs had that name: {_listed(matching)}; select one with --uid")
    return matching[0]


def _listed(found: list[volumes.ModelVolume]) -> str:
    listed = VolumeList.of(found).volumes
    return ", ".join(f"{row.uid[:8]} (created {row.created}, {row.outcome or 'not ended'})" for row in listed)


add_alias(model, "ls", "list")
add_alias(model, "rm", "remove")
