"""``umbel build``: builds a job's image, tries it, pushes it, and writes its digest into the manifest."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from umbel.common.job_folder import manifest_path
from umbel.images.builder import PROGRAMS
from umbel.images.building import build_image
from umbel.images.repository import suggest_repository
from umbel.images.settings import BuildSettings
from umbel.manifest.stored import warn_of_changes
from umbel.report.units import quoted

# One for each field of `BuildSettings`.
OPTIONS = (
    click.option("--push", default="", metavar="REGISTRY/NAME", help="Push the image, and pin it in the manifest."),
    click.option(
        "--base",
        default="",
        envvar="UMBEL_BASE_IMAGE",
        metavar="IMAGE",
        help="Umbel's client image to build on. Default: umbel-client of this version, in the same place as "
        "the image of --push, or else the one that was published with this release.",
    ),
    click.option(
        "--builder",
        "program",
        type=click.Choice(PROGRAMS),
        help="The program that builds. Default: the first of these that works.",
    ),
    click.option(
        "--build-option",
        "options",
        multiple=True,
        metavar="OPTION",
        help="An option of the builder's build command, like --platform=linux/amd64; may be repeated.",
    ),
    click.option(
        "--no-check", is_flag=True, help="Skip the test run of the image, for a machine that cannot run containers."
    ),
    click.option(
        "--plain-http", is_flag=True, help="Reach the registry of --push without TLS; for podman and buildah."
    ),
)


def build_options(command: Callable[..., int]) -> Callable[..., int]:
    """Gives a command the options of a build."""
    for option in reversed(OPTIONS):
        command = option(command)
    return command


@click.command("build")
@click.argument("path", metavar="JOB", type=click.Path(path_type=Path))
@build_options
def build_command(path: Path, **options: Any) -> int:
    """Build the container image of JOB, which is a manifest or a folder with a job.yaml.

    The image has the folder's code, small configuration files, the sample and model.initial. It also has the packages
    of requirements.txt or pyproject.toml, those that the manifest's settings need, and the pretrained weights that
    `initial` downloads. The build lists the files that it leaves out; a line !NAME in .dockerignore includes one.
    Before the push, `initial` runs in it as in a pod: offline, read-only and not as root.
    """
    manifest = manifest_path(path)
    warn_of_changes(manifest)
    settings = BuildSettings(**options)
    image = build_image(manifest, settings)
    if settings.push:
        click.echo(f"pushed {image}, which is now spec.app.image. Next: umbel submit {quoted(path)}")
    else:
        repository = suggest_repository(manifest, image.removeprefix("localhost/"))
        click.echo(f"built {image}. Next: umbel submit {quoted(path)} --push {repository}")
    return 0
