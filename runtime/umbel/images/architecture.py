"""Checks for which processor an image is built."""

import re
from collections.abc import Sequence

from umbel.errors import CliError
from umbel.images.builder import Builder, last_line

USUAL = "amd64"  # of the nodes of most clusters
# The architectures of images, by the names that `uname -m` has for them.
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "ppc64le": "ppc64le", "s390x": "s390x", "riscv64": "riscv64"}


def asked_for(options: Sequence[str]) -> str:
    """Returns the architecture that the builder's options name; "" if they name none. Raises CliError for several."""
    values = re.findall(r"(?:^| )--(?:platform|arch)[= ](\S+)", " ".join(options))
    names = (platform.split("/")[:2][-1] for value in values for platform in value.split(","))
    named = sorted({ARCHITECTURES.get(name, name) for name in names})
    if len(named) > 1:
        raise CliError(
            f"--build-option: names {' and '.join(named)}, but only one image is pushed; specify one platform"
        )
    return "".join(named)


def refuse_other_than(asked: str, builder: Builder, image: str) -> None:
    """Checks that the image has the requested architecture, because buildah's cache ignores the architecture.

    Raises:
        CliError: If the image was built for another architecture.
    """
    if asked in ARCHITECTURES.values() and (label := builder.architecture(image)) not in ("", asked):
        raise CliError(
            f"{image} was built for {label}, not for {asked}; use --build-option=--no-cache, and check that the base "
            f"image exists for {asked}"
        )


def refuse_wrong_label(builder: Builder, image: str) -> None:
    """Checks that the image's programs are for the architecture in its label.

    A builder labels the image as it was told to, even if the base image exists for another architecture only. Nodes
    trust the label, and the pod then fails with "exec format error".

    Raises:
        CliError: If the programs are for another architecture.
    """
    label = builder.architecture(image)
    if label not in ARCHITECTURES.values():
        return
    machine = last_line(builder.run(image, ["uname", "-m"]).stdout)
    real = ARCHITECTURES.get(machine, label)
    if real != label:
        raise CliError(
            f"{image} is labeled {label}, but its programs are for {real}; specify a base image for {label} with "
            f"--base, or use --build-option=--platform=linux/{real}"
        )


def unasked(builder: Builder, image: str) -> str:
    """Returns a line if the image has an unusual architecture that the user has not asked for, and else ""."""
    if asked_for(builder.options):
        return ""
    label = builder.architecture(image)
    if label in ("", USUAL):
        return ""
    return (
        f"{image} is built for {label}, and does not run on {USUAL} nodes; specify the cluster's architecture with "
        f"--build-option=--platform=linux/{USUAL} or --build-option=--platform=linux/{label}"
    )
