"""Finds what a container has beyond what Umbel has asked for: from the engine, its configuration, or the site's
``options``. Pure."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from umbel_operator.agent.confinement.probe import MountEntry, digest_value
from umbel_operator.agent.confinement.probe_report import ProbeReport
from umbel_operator.api import hidden_gpus

# File systems that an engine makes anew for each container, unless it binds one of the machine's.
VIRTUAL = ("proc", "sysfs", "cgroup", "cgroup2", "devpts", "mqueue", "tmpfs", "ramfs", "devtmpfs")
KERNEL_VIEWS = ("/proc", "/sys", "/dev/pts", "/dev/mqueue")
# Engines put these into every container, each from a file of the same name.
USUAL_FILES = (
    *(f"/etc/{name}" for name in ("hostname", "hosts", "resolv.conf", "passwd", "group")),
    *(f"/dev/{name}" for name in ("null", "zero", "full", "random", "urandom", "tty", "shm")),
    "/run/.containerenv",
)
USUAL_VARIABLES = ("HOME", "HOSTNAME", "PATH", "TERM", "container", "LC_CTYPE")  # Python itself sets the last
SHARED = {
    "pid": "the machine's process list (pid)",
    "ipc": "the machine's shared memory and message queues (ipc)",
    "net": "the machine's network (net)",
    "uts": "the machine's hostname (uts)",
}
# Linux gives its first namespaces these numbers on every machine.
FIRST_NAMESPACES = ("pid:[4026531836]", "ipc:[4026531839]", "uts:[4026531838]")


class Outside(NamedTuple):
    """What is known from outside the container. For a Slurm job's node, nothing is known.

    Attributes:
        mounts: The host's mounts.
        namespaces: The host's namespaces.
        image_variables: The image's environment variables, or None if the engine does not list them.
    """

    mounts: Sequence[MountEntry] = ()
    namespaces: Collection[str] = ()
    image_variables: Mapping[str, str] | None = None


def find_added_mounts(report: ProbeReport, asked_targets: Collection[str], outside: Outside) -> Iterator[str]:
    """Describes each mount that shows the machine's files, and is neither asked for nor in every container."""
    for mount in sorted(report.mount_table):
        target = str(mount.path)
        source = _find_source(mount, outside.mounts)
        if target == "/" or target in asked_targets or _is_usual(mount, source, outside):
            continue
        origin = source or f"{mount.origin} of a file system of type {mount.filesystem}"
        yield f"{origin} at {target} ({'writable' if mount.is_writable else 'read-only'})"


def _find_source(mount: MountEntry, machine: Sequence[MountEntry]) -> Path | None:
    """Returns the path at which the machine has the files of a container's mount."""
    around = [it for it in machine if it.device == mount.device and mount.origin.is_relative_to(it.origin)]
    widest = min(around, key=lambda it: (len(it.origin.parts), len(it.path.parts)), default=None)
    return widest.path / mount.origin.relative_to(widest.origin) if widest else None


def _is_usual(mount: MountEntry, source: Path | None, outside: Outside) -> bool:
    if mount.filesystem in VIRTUAL:
        # Engines cover parts of /proc and /sys with /dev/null or an empty folder.
        if any(mount.path.is_relative_to(folder) for folder in KERNEL_VIEWS):
            return True
        is_new = source is None if outside.mounts else mount.origin in (Path("/"), mount.path)
        if is_new:
            return True
    is_machines_memory = source == Path("/dev/shm")
    return (
        str(mount.path) in USUAL_FILES and (source or mount.origin).name == mount.path.name and not is_machines_memory
    )


def find_added_variables(report: ProbeReport, outside: Outside) -> list[str] | None:
    """Returns those that the image lacks, or has with another value. None if the image's are not known."""
    if outside.image_variables is None:
        return None
    of_image = {name: digest_value(value) for name, value in outside.image_variables.items()}
    hiding = (hidden_gpus.VARIABLE, digest_value(hidden_gpus.NO_GPUS))  # Umbel's own
    changed = (name for name, digest in report.digests.items() - {hiding} if digest != of_image.get(name))
    return sorted(name for name in changed if name not in USUAL_VARIABLES)


def find_shared_namespaces(report: ProbeReport, outside: Outside) -> Iterator[str]:
    of_machine = {*FIRST_NAMESPACES, *outside.namespaces}
    shared = [kind for kind in SHARED if report.namespaces.get(kind) in of_machine]
    yield from (SHARED[kind] for kind in shared)
    if "pid" not in shared and report.other_processes > 1:  # one is the engine's own init
        yield f"a list of {report.other_processes} other processes, possibly another container's (pid)"
