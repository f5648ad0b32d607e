"""``umbel submit``: runs a job on a hub as `umbel run` runs it here, from the build of its image to its results."""

import contextlib
import signal
import sys
from collections.abc import Iterator
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

import click

from umbel.cli import streams
from umbel.cli.build import build_options
from umbel.cli.options import OUT, Manifest, refuse_options
from umbel.cli.run_console import choose_presenter, describe_run, print_outcome
from umbel.common.contracts import exit_codes
from umbel.common.imports import without_collection
from umbel.errors import CliError
from umbel.images import recipe
from umbel.images.building import build_image, is_up_to_date
from umbel.images.repository import repository_of, suggest_repository
from umbel.images.settings import BuildSettings, remember, with_remembered
from umbel.job import Fault, FederatedJob, JobError, load, resolve
from umbel.manifest.read import mapping
from umbel.manifest.stored import warn_of_changes
from umbel.report.units import quoted, short
from umbel.runner.directory import RunDirectory, fresh_path, locked
from umbel.runner.reporting import all_warnings
from umbel.submitting import HubClient, HubPlace, JobGone, connect, lacks_image

OF_A_BUILD = (*(field.name for field in fields(BuildSettings)), "forget_options")  # the names of its options


@click.command("submit")
@click.argument("job", type=Manifest(of_runs=False), required=False)
@click.option(*OUT, type=click.Path(path_type=Path), help="The run's directory; default: runs/<job>-<time>.")
@click.option(
    "--resume", type=click.Path(path_type=Path), metavar="DIR", help="Resume waiting for the job of this run directory."
)
@click.option(
    "--replace",
    "replaces",
    is_flag=True,
    help="Delete an existing job with the same name, even if it is still running or another job needs it.",
)
@click.option(
    "--yes",
    is_flag=True,
    help="Do not ask before --replace deletes another user's job or an unfetched model. Required for that without a "
    "terminal.",
)
@click.option("--no-wait", is_flag=True, help="Return as soon as the job exists, and print only its name.")
@click.option("--no-build", is_flag=True, help="Run the manifest's image without rebuilding, even if files changed.")
@build_options
@click.option("--forget-options", is_flag=True, help="Do not reuse the base and the options of the last build.")
@click.option("-n", "--namespace", help="Namespace of the job. Default: the manifest's, or else the kubeconfig's.")
@click.option(
    "--kubeconfig", type=click.Path(path_type=Path), help="Kubeconfig for the hub. Default: the same as kubectl."
)
@click.option("--context", help="Context of the kubeconfig. Default: the current context.")
@click.option("--quiet", is_flag=True, help="Show only messages and the result, not the progress.")
def submit_command(
    job: Path | None,
    out: Path | None,
    resume: Path | None,
    replaces: bool,
    yes: bool,
    no_wait: bool,
    no_build: bool,
    forget_options: bool,
    namespace: str | None,
    kubeconfig: Path | None,
    context: str | None,
    quiet: bool,
    **of_build: Any,
) -> int:
    """Run a job on a hub and download its results.

    JOB is a manifest, or a folder with a job.yaml.

    The command first builds and pushes the job's image, as `umbel build` does: to the repository of --push, or, if the
    folder has a Containerfile, to that of the manifest's image. It reuses the last build's options, and builds nothing
    if the files and the base image are the same. It then creates the job, lists the silos that have not approved it
    yet, and shows the rounds. The run directory contains the model with its record, or the result of an analysis, and
    report.html.

    Your own finished job with the same name is deleted if its results were downloaded and no unfinished job continues
    from it. Its retained model is kept. Ctrl-C stops waiting, but the job keeps running. Use `--resume` to wait again,
    even days later.

    Exit codes: 0 Complete, 1 Failed or not uploaded, 2 an error in the manifest, the build or the access to the hub,
    130 stopped. With --no-wait, 0 means that the job was created.
    """
    if resume is not None:
        refuse_options(
            "--resume DIR already specifies the job",
            "job",
            "out",
            "replaces",
            "yes",
            "no_wait",
            "no_build",
            "namespace",
            *OF_A_BUILD,
        )
        run = _reopen(resume)
        place = HubPlace.read(run)
        # The noted context belongs to the noted kubeconfig.
        hub = connect(kubeconfig or place.kubeconfig, context or (None if kubeconfig else place.context))
        return _follow(hub, run, quiet=quiet)
    if not replaces:
        refuse_options("only --replace asks for confirmation", "yes")
    if job is None:
        raise click.UsageError("specify a manifest (umbel submit job.yaml) or a job to keep waiting for (--resume DIR)")

    # All that can be refused at once is refused before the build, which may take minutes.
    loaded = load(job)
    resolve(loaded)
    if loaded.spec.continue_from and loaded.spec.continue_from == mapping(job)["metadata"].get("name"):
        raise JobError([Fault("spec.continueFrom", "names this job itself", "give the new job another metadata.name")])
    warn_of_changes(job)
    build = _plan_build(job, loaded, BuildSettings(**of_build), no_build=no_build)
    if build is not None and not forget_options:
        build = with_remembered(job, build)
    _check_out(out)
    with without_collection():  # this imports the control plane
        hub = connect(kubeconfig, context)
    metadata = mapping(job)["metadata"]
    namespace = _choose_namespace(namespace, metadata.get("namespace"))
    if metadata.get("name"):  # else the hub generates one
        datasets = {silo.name: silo.dataset for silo in loaded.spec.silos}
        hub.check_name(metadata["name"], namespace, replace=replaces, yes=yes, datasets=datasets)

    if build is not None:
        with contextlib.redirect_stdout(sys.stderr) if no_wait else contextlib.nullcontext():
            _update_image(job, loaded, build)
    with _new_directory(out, job, loaded) as run:
        # The manifest goes as it was written, so that the hub fills in its own defaults.
        hub.start(mapping(run.job), namespace, run, replace=replaces)
    return _print_name(run) if no_wait else _follow(hub, run, quiet=quiet)


def _print_name(run: RunDirectory) -> int:
    """Prints the job's name, which the hub may have generated. Returns the exit code."""
    click.echo(HubPlace.read(run).name)
    click.echo(
        f"To wait for the job and download its results: umbel submit --resume {quoted(short(run.path))}", err=True
    )
    return exit_codes.DONE


def _plan_build(manifest: Path, job: FederatedJob, given: BuildSettings, *, no_build: bool) -> BuildSettings | None:
    """Returns the settings of the build, with the repository to push to; None if the job is to run as it is."""
    image = job.spec.app.image
    if no_build:
        refuse_options("--no-build builds nothing", *OF_A_BUILD)
    elif given.push:
        return given
    elif image and recipe.find(manifest.parent):
        return replace(given, push=repository_of(image))
    if lacks_image(job):
        repository = suggest_repository(manifest, job.metadata.name)
        remedy = f"build it with `umbel submit {quoted(short(manifest))} --push {repository}`"
        raise JobError([Fault("spec.app.image", "is missing, and a hub runs only images", remedy)])
    refuse_options("without --push, nothing is built here", *OF_A_BUILD)
    return None


def _check_out(out: Path | None) -> None:
    if out is not None and out.exists() and (not out.is_dir() or any(out.iterdir())):
        raise CliError(
            f"{out} is not an empty directory; specify a new directory, or keep waiting for its job with --resume"
        )


def _choose_namespace(given: str | None, in_manifest: str | None) -> str | None:
    if given and in_manifest and given != in_manifest:
        raise CliError(f"--namespace: is {given}, but metadata.namespace is {in_manifest}; remove one of them")
    return given or in_manifest


def _update_image(manifest: Path, job: FederatedJob, settings: BuildSettings) -> None:
    """Makes spec.app.image an image of the folder as it is now."""
    earlier = job.spec.app.image
    if is_up_to_date(manifest, settings):
        click.echo(f"nothing has changed since {earlier} was built", err=True)
        remember(manifest, settings)
        return
    click.echo(f"building the image, to push it to {settings.push}", err=True)
    image = build_image(manifest, settings)
    click.echo(f"pushed {image}, which is now spec.app.image", err=True)


@contextlib.contextmanager
def _new_directory(out: Path | None, manifest: Path, job: FederatedJob) -> Iterator[RunDirectory]:
    """Yields the run's directory. If the block fails before a job belongs to it, nothing of it is left."""
    existed = out is not None and out.exists()
    run = RunDirectory.create(out or fresh_path(job.metadata.name), manifest, {})
    try:
        yield run
    finally:
        if not run.hub_job.exists():
            for file in run.path.iterdir():
                file.unlink()
            if not existed:
                run.path.rmdir()


def _reopen(path: Path) -> RunDirectory:
    run = RunDirectory.open(path)
    if not run.hub_job.exists():
        command = "simulate" if run.simulation.exists() else "run"
        raise CliError(f"{path} has no job on a hub; continue it with `umbel {command} --resume {quoted(path)}`")
    if run.facts.outcome:
        raise CliError(
            f"{path} is {run.facts.outcome}, and its results are already downloaded; see {short(run.report)}"
        )
    return run


def _follow(hub: HubClient, run: RunDirectory, *, quiet: bool) -> int:
    """Shows the job until its results are in the directory, and prints them. Returns the exit code."""
    job = load(run.job)
    again = f"umbel submit --resume {quoted(short(run.path))}"
    streams.keep_going()
    # TERM then acts like Ctrl-C, after which the pod that reads the results is deleted.
    earlier_handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        if not quiet:
            click.echo(describe_run(run, job))
        with locked(run.path, "umbel submit"), contextlib.closing(choose_presenter(job, quiet=quiet)) as presenter:
            result, written = hub.follow(run, presenter)
    except KeyboardInterrupt:
        click.echo(f"Stopped waiting; the job keeps running. Continue with: {again}", err=True)
        return exit_codes.INTERRUPTED
    except JobGone, BrokenPipeError:
        raise
    except (CliError, OSError) as error:
        raise CliError(f"{error}\nThe job was not changed. Continue with: {again}") from None
    finally:
        signal.signal(signal.SIGTERM, earlier_handler)
    if result.outcome == "Misconfigured":
        raise CliError(result.reason + (f" (see {short(run.server_log)})" if run.server_log.exists() else ""))
    for warning in all_warnings(run):
        click.echo(f"warning: {warning}", err=True)
    return print_outcome(run, load(run.job), result, written)
