"""The container engines that a site file may name, and what its options for them mean. Pure."""

import re
from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import Literal

Kind = Literal["podman", "docker", "apptainer"]
KINDS: dict[str, Kind] = {"podman": "podman", "docker": "docker", "apptainer": "apptainer"}  # by the program's name
IMAGE_ID = re.compile(r"(sha256:)?[0-9a-f]{64}")
NETWORK_OPTIONS = ("--network", "--net")
GPU_OPTIONS = ("--gpus", "--nv", "--nvccli", "--rocm")


def kind_of(program: str) -> Kind | None:
    return KINDS.get(PurePosixPath(program).name)


def opens_network(options: Sequence[str]) -> bool:
    """Whether the site's options choose the container's network."""
    return any(option.partition("=")[0] in NETWORK_OPTIONS for option in options)


def names_gpus(options: Sequence[str]) -> bool:
    return any(option.partition("=")[0] in GPU_OPTIONS or "/gpu=" in option for option in options)
