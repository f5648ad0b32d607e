"""Chooses the image that a job's image is built on, and identifies it so that a change can be noticed."""

import re
from collections.abc import Mapping
from importlib import metadata, resources
from pathlib import Path

from umbel.errors import CliError
from umbel.images.builder import Builder
from umbel.images.recipe import CLIENT_IMAGE, list_bases
from umbel.images.settings import join_values

PUBLISHED_FILE = "client_image.txt"  # in this package; only the wheels of `make release` have it


def name_published() -> str:
    """Returns the client image of this installation's release, by digest; "" for an installation from the sources."""
    file = resources.files("umbel.images") / PUBLISHED_FILE
    return file.read_text("utf-8").strip() if file.is_file() else ""


def name_beside(repository: str) -> str:
    """Returns the client image that `make release` would have pushed beside ``repository``."""
    return f"{repository.rpartition('/')[0]}/{CLIENT_IMAGE}:{metadata.version('umbel')}"


def choose_base(builder: Builder, repository: str, architecture: str) -> str:
    """Returns the client image beside ``repository``, or the published one if the registry says that it has none.

    An outage or a refused login is no such answer: the site's own base may have packages or patches that the job needs.
    Raises CliError.
    """
    beside = name_beside(repository)
    if builder.find_id(beside) or not builder.is_absent_from_registry(beside, architecture):
        return beside
    if published := name_published():
        return published
    raise CliError(
        f"the registry has no {beside}, and this source installation has no published client image; specify an image "
        f"with --base, install the wheels of a release, or run `make release REGISTRY={beside.rpartition('/')[0]}`"
    )


def identify_bases(builder: Builder, containerfile: Path, arguments: Mapping[str, str]) -> dict[str, str]:
    """Returns the id of each base image in the builder's store, by name. A base named by digest cannot change."""
    matches = (re.fullmatch(r"--build-arg=(\w+)=(.*)", option) for option in join_values(builder.options))
    bases = list_bases(containerfile, {**arguments, **{match[1]: match[2] for match in matches if match}})
    return {name: builder.find_id(name) for name in bases if "@" not in name}
