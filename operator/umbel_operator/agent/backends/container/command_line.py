"""The command lines with which podman, Docker and Apptainer run a container. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Literal

from umbel_operator.agent.backends.container.spec import ContainerSpec, Mount

Kind = Literal["podman", "docker", "apptainer"]

KINDS: dict[str, Kind] = {"podman": "podman", "docker": "docker", "apptainer": "apptainer"}  # by the program's name
LABEL = "umbel.dev/container"
APP = "/app"
NVIDIA = "nvidia.com/gpu"
APPTAINER_GPUS = {NVIDIA: "--nv", "amd.com/gpu": "--rocm"}
NETWORK_OPTIONS = ("--network", "--net")
NO_NETWORK = ("--network=none", "--hostname=localhost")  # the ranks of torch find each other by the host's name
GPU_OPTIONS = ("--gpus", "--nv", "--nvccli", "--rocm")


@dataclass(frozen=True, slots=True)
class User:
    """The ids under which a container's processes run."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class Abilities:
    """What an engine can do for the agent's user.

    ``rootless``: the engine runs without root. ``limits``: the resources that it can limit, of cpu and memory.
    ``keeps_groups``: it can give a container the user's supplementary groups.
    """

    kind: Kind
    rootless: bool = False
    limits: frozenset[str] = frozenset()
    keeps_groups: bool = True


def kind_of(program: str) -> Kind | None:
    return KINDS.get(PurePosixPath(program).name)


def opens_network(options: Sequence[str]) -> bool:
    """Whether the site's options choose the container's network."""
    return any(option.partition("=")[0] in NETWORK_OPTIONS for option in options)


def without_network(options: Sequence[str]) -> tuple[str, ...]:
    """Returns the site's options but for those that choose a network."""
    rest = []
    previous = ""
    for option in options:
        is_value = previous in NETWORK_OPTIONS and not option.startswith("-")
        if not is_value and not opens_network([option]):
            rest.append(option)
        previous = option
    return tuple(rest)


def run_command(
    spec: ContainerSpec, engine: Abilities, user: User, identifier: str, command: Sequence[str]
) -> list[str]:
    """Returns the line that runs ``command`` in the container, in the foreground. The site's options come last, so that
    they prevail. ``identifier``: the value of the label by which the container is found again."""
    shared = [*map(_mount_option, spec.mounts), *_limit_options(spec, engine), *_gpu_options(spec, engine)]
    if engine.kind == "apptainer":
        return [spec.program, "exec", *shared, *_apptainer_options(spec), apptainer_image(spec), *command]
    labels = [f"--label={name}={value}" for name, value in {**spec.labels, LABEL: identifier}.items()]
    return [
        *(spec.program, "run", "--rm", "--pull=never", "--log-driver=none", *labels),
        *("--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges"),
        "--security-opt=label=disable",  # with SELinux, the engine would have to relabel the dataset's files
        *_user_options(engine, user),
        *(() if opens_network(spec.options) else NO_NETWORK),
        *(("--http-proxy=false",) if engine.kind == "podman" else ()),  # it would pass on the agent's proxy password
        # Ranks and data loaders exchange tensors in /dev/shm. What they use counts as the container's memory.
        f"--shm-size={spec.memory or 1 << 40}",
        *shared,
        *spec.options,
        *(f"--entrypoint={command[0]}", "--", spec.image, *command[1:]),
    ]


def apptainer_image(spec: ContainerSpec) -> str:
    """Returns the image's file, or its URL. Apptainer refuses a name with both a tag and a digest."""
    if spec.image.startswith("/"):
        return spec.image
    name, at, digest = spec.image.partition("@")
    if at and ":" in name.rpartition("/")[2]:
        name = name.rpartition(":")[0]
    return f"docker://{name}{at}{digest}"


def apptainer_probe(spec: ContainerSpec, engine: Abilities) -> list[str]:
    """Returns the line that runs nothing in the image, under these limits. Apptainer first pulls it into its cache."""
    options = [*_limit_options(spec, engine), *without_network(spec.options)]
    return [spec.program, "exec", "--containall", *options, apptainer_image(spec), "true"]


def _apptainer_options(spec: ContainerSpec) -> Iterator[str]:
    yield from ("--containall", "--no-home", "--no-mount=tmp,cwd,hostfs,bind-paths", "--no-privs")
    yield f"--pwd={APP}"  # it ignores an image's WORKDIR
    if not opens_network(spec.options):
        yield from ("--net", *NO_NETWORK)
    # The machine's network is its default, and has no name.
    uses_host = any(option in ("--network=host", "host") for option in spec.options)
    yield from without_network(spec.options) if uses_host else spec.options


def _user_options(engine: Abilities, user: User) -> Iterator[str]:
    yield f"--user={user.uid}:{user.gid}"
    if engine.kind == "podman" and engine.rootless:
        yield "--userns=keep-id"  # so that the user owns the same files inside and outside
        if user.groups and engine.keeps_groups:
            yield "--group-add=keep-groups"
    else:
        yield from (f"--group-add={group}" for group in user.groups)


def _mount_option(mount: Mount) -> str:
    """All three engines read the value as a line of CSV. Unlike --volume, this creates no source that is missing."""
    fields = ["type=bind", f"source={mount.source}", f"destination={mount.target}", *(["ro"] * mount.read_only)]
    quoted = ('"' + field.replace('"', '""') + '"' if "," in field or '"' in field else field for field in fields)
    return f"--mount={','.join(quoted)}"


def _limit_options(spec: ContainerSpec, engine: Abilities) -> Iterator[str]:
    if spec.cpus and "cpu" in engine.limits:
        yield f"--cpus={spec.cpus:g}"
    if spec.memory and "memory" in engine.limits:
        yield f"--memory={spec.memory}"


def _gpu_options(spec: ContainerSpec, engine: Abilities) -> Iterator[str]:
    """Asks for the machine's first GPUs, unless the site's options say which ones a container gets."""
    if any(option.partition("=")[0] in GPU_OPTIONS or "/gpu=" in option for option in spec.options):
        return
    for resource, count in spec.gpus.items():
        if engine.kind == "apptainer" and resource in APPTAINER_GPUS:
            yield APPTAINER_GPUS[resource]
        elif engine.kind == "docker" and resource == NVIDIA:
            yield f"--gpus={count}"
        else:  # a device by its name in the Container Device Interface
            yield from (f"--device={resource}={index}" for index in range(count))
