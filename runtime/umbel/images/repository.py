"""Names the repository of a job's image, and pushes the image there under a tag of its own."""

import re
import secrets
from datetime import UTC, datetime
from pathlib import Path

import click

from umbel.images.builder import Builder, PushFailed
from umbel.images.packages import load_manifests
from umbel.job import load


def repository_of(image: str) -> str:
    """Returns an image's name without its digest and its tag. A colon before the last slash precedes a port."""
    return re.sub(r":[^/]*$", "", image.partition("@")[0])


def suggest_repository(manifest: Path, job_name: str) -> str:
    """Returns a value for --push: a repository that the folder's manifests use, since silos allow it already."""
    for job in (load(manifest), *load_manifests(manifest.parent)):
        if job.spec.app.image:
            return repository_of(job.spec.app.image)
    return f"REGISTRY/{job_name}"


def push(builder: Builder, image: str) -> str:
    """Pushes the image, and returns its name with its digest. Raises CliError.

    The image first gets a tag that no later push moves, because registries may delete untagged images. Jobs refer to
    the digest, so they also work if a registry with immutable tags then rejects the tag in ``image``.
    """
    repository = repository_of(image)
    unique = f"{repository}:umbel-{datetime.now(UTC):%Y%m%d-%H%M%S}-{secrets.token_hex(3)}"
    digest = builder.push(image, unique)
    try:
        builder.push(image)
    except PushFailed as error:
        tag = image.removeprefix(repository).removeprefix(":") or "latest"
        click.echo(f"the image is {unique}; the registry did not move the tag {tag} to it: {error.cause}", err=True)
    return f"{repository}@{digest}"
