"""``umbel build``: builds a job's image, tries it, pushes it, and writes its digest into the manifest."""

from __future__ import annotations

from pathlib import Path

import click

from umbel.common import files
from umbel.common.job_folder import manifest_path
from umbel.errors import CliError
from umbel.images import architecture, check, credentials, pinning, recipe
from umbel.images.builder import PROGRAMS, REFERENCE, Builder, registry_of
from umbel.images.packages import needed_extras
from umbel.images.requirements import EXTRAS
from umbel.job import load
from umbel.manifest.stored import warn_of_changes


@click.command("build")
@click.argument("path", metavar="JOB", type=click.Path(path_type=Path))
@click.option("--push", default="", metavar="REGISTRY/NAME", help="Push the image, and pin it in the manifest.")
@click.option(
    "--base",
    default="",
    envvar="UMBEL_BASE_IMAGE",
    metavar="IMAGE",
    help="Umbel's client image to build on. Default: umbel-client of this version, in the same place as "
    "the image of --push.",
)
@click.option(
    "--builder",
    "program",
    type=click.Choice(PROGRAMS),
    help="The program that builds. Default: the first of these that works.",
)
@click.option(
    "--build-option",
    "options",
    multiple=True,
    metavar="OPTION",
    help="An option of the builder's build command, like --platform=linux/amd64; may be repeated.",
)
@click.option(
    "--no-check", is_flag=True, help="Skip the test run of the image, for a machine that cannot run containers."
)
@click.option("--plain-http", is_flag=True, help="Reach the registry of --push without TLS; for podman and buildah.")
def build_command(
    path: Path, push: str, base: str, program: str | None, options: tuple[str, ...], no_check: bool, plain_http: bool
) -> int:
    """Build the container image of JOB, which is a manifest or a folder with a job.yaml.

    The image has the folder's files, the packages of requirements.txt or pyproject.toml, those that the manifest's
    settings need, and the pretrained weights that `initial` downloads.
    Before the push, `initial` runs in it as in a pod: offline, read-only and not as root.
    Tables, data/ and credentials from the folder stop the push, unless the ignore file has a line !NAME for them.
    """
    manifest = manifest_path(path)
    job = load(manifest)
    warn_of_changes(manifest)
    image = push or f"localhost/{job.metadata.name}"
    reference = REFERENCE.fullmatch(image)
    if reference is None:
        raise CliError("--push: is not the name of an image; write it in lower case, like registry.example.org/fl/job")
    asked = architecture.asked_for(options)
    builder = Builder.find(program, options, registry_of(image) if plain_http else "")
    containerfile = recipe.find(manifest.parent) or _write_recipe(manifest.parent)
    default = recipe.default_base(containerfile, reference["repository"])
    if default and not (base or push):
        raise CliError(f"{containerfile}: needs Umbel's client image; name it with --base, or give --push")
    sample = job.spec.app.sample
    if sample:
        credentials.publish_sample(containerfile, builder.kind, sample)
        click.echo(f"spec.app.sample: {sample} goes into the image, where every silo can read it")
    credentials.refuse_in(containerfile, builder.kind)
    extras = ",".join(sorted({extra.name for extra in needed_extras(job)}))
    arguments = {"BASE": base or default, "UMBEL_APP": check.app_of(job), EXTRAS: extras}
    builder.build(image, containerfile, manifest.parent, arguments, check.remedy_for_code(job))
    credentials.refuse_in_image(builder, image, containerfile)
    architecture.refuse_other_than(asked, builder, image)
    warning = architecture.unasked(builder, image)
    if warning:
        click.echo(f"umbel: warning: {warning}", err=True)
    if not no_check:
        architecture.refuse_wrong_label(builder, image)
        measured = check.try_initial(builder, image, job)
        check.check_contents(builder, image, job)
        click.echo(check.what_has_run(job, measured))
        if measured.lacks_compiler:
            click.echo(check.ADD_COMPILER)
        for warning in check.size_warnings(job, measured):
            click.echo(f"umbel: warning: {warning}", err=True)
    if not push:
        click.echo(f"built {image}. Next: umbel build {path} --push REGISTRY/{job.metadata.name}")
        return 0
    pinned = f"{reference['repository']}@{builder.push(image)}"
    _pin(manifest.resolve(), pinned)
    click.echo(f"pushed {pinned}, which is now spec.app.image. Next: kubectl apply -f {manifest}")
    return 0


def _write_recipe(folder: Path) -> Path:
    try:
        written = recipe.write(folder)
    except OSError as error:
        raise CliError(f"{folder}: a Containerfile cannot be written: {error.strerror}; build a copy") from error
    click.echo(f"wrote {written}; .dockerignore lists what stays out of the image")
    return written


def _pin(manifest: Path, image: str) -> None:
    try:
        text = pinning.with_image(manifest.read_bytes().decode(), image)
        files.replace(manifest, text.encode(), mode=manifest.stat().st_mode & 0o777)
    except OSError as error:
        raise CliError(f"{manifest}: {error.strerror}; set spec.app.image yourself to {image}") from error
