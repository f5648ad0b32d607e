"""Reads the memory, CPU and disk limits of this process. An unknown limit counts as unlimited.

The memory and CPU limits come from /proc and from control groups (cgroups).
"""

import contextlib
import math
import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

from umbel.common.contracts.failure_report import BY_SIGKILL, KILLED
from umbel.sizing.need import MIB

PROC = Path("/proc")
CGROUPS = Path("/sys/fs/cgroup")
SMALL_MODEL_BYTES = 8 * MIB  # if a smaller model does not fit, the disk is full for some other reason


def memory_with_swap() -> float:
    """Returns the bytes beyond which Linux kills a process here."""
    sizes = _read_sizes(PROC / "meminfo")
    try:
        return min(sizes["MemTotal"], container_limit()) + sizes["SwapTotal"]
    except KeyError:
        return math.inf


def installed_memory() -> float:
    """Returns the bytes of the machine's memory."""
    return _read_sizes(PROC / "meminfo").get("MemTotal", math.inf)


def room_above_peaks() -> float:
    """Returns the memory headroom in bytes if all processes of a limited cgroup reach their past peaks at once.

    Shared memory and mapped files are not counted. Without a limit, returns the machine's available memory.
    """
    room = _read_sizes(PROC / "meminfo").get("MemAvailable", math.inf)
    for file in _limit_files("memory", "memory.max", "memory.limit_in_bytes"):
        with contextlib.suppress(OSError, ValueError):  # no such file, or "max"
            limit = int(file.read_text())
            if limit < installed_memory():
                room = min(room, limit - sum(map(_private_peak, _list_processes(file.parent))))
    return room


def _list_processes(group: Path) -> set[str]:
    """Returns the ids of the processes in a control group and in those below it."""
    pids: set[str] = set()
    for folder, _, _ in os.walk(group):
        with contextlib.suppress(OSError):  # the group has just been removed
            pids.update(Path(folder, "cgroup.procs").read_text().split())
    return pids


def _private_peak(pid: str) -> int:
    sizes = _read_sizes(PROC / pid / "status")
    return sizes.get("VmHWM", 0) - sizes.get("RssFile", 0) - sizes.get("RssShmem", 0)


def _read_sizes(file: Path) -> dict[str, int]:
    """Returns the bytes in the lines like ``MemTotal: 16 kB``; none if the file cannot be read."""
    try:
        return {name: 1024 * int(size) for name, size in re.findall(r"(\w+):\s+(\d+) kB", file.read_text())}
    except OSError:
        return {}


def container_limit() -> float:
    """Returns the lowest memory limit of this process's control group and of the groups above it."""
    limit = math.inf
    for file in _limit_files("memory", "memory.max", "memory.limit_in_bytes"):
        with contextlib.suppress(OSError, ValueError):  # no such file, or "max"
            limit = min(limit, int(file.read_text()))
    return limit


def name_memory_limit(ending: str) -> str:
    """Adds the container's memory limit to the exit description of a killed child process, as a possible cause.

    Args:
        ending: The result of `describe_end`. It is returned unchanged for other exits, or if there is no limit.
    """
    if ending != KILLED or container_limit() >= installed_memory():
        return ending
    return f"{BY_SIGKILL}; it may have needed more than its memory limit of {container_limit() / MIB:.0f} MiB"


def cores() -> int:
    """Returns how many whole cores this process may keep busy, by its affinity and its control groups."""
    return max(1, int(find_cpu_limit()[0]))


def find_cpu_limit() -> tuple[float, Path | None]:
    """Returns the CPU limit in cores, and the cgroup that sets it, or None if no cgroup does."""
    limits: list[tuple[float, Path | None]] = []
    for file in _limit_files("cpu", "cpu.max", "cpu.cfs_quota_us"):
        with contextlib.suppress(OSError, ValueError):  # no such file, or "max"
            quota, _, period = file.read_text().partition(" ")
            if int(quota) > 0:
                limits.append(
                    (int(quota) / int(period or file.with_name("cpu.cfs_period_us").read_text()), file.parent)
                )
    limits.append((len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1, None))
    return min(limits, key=lambda limit: limit[0])


def find_memory_limit() -> tuple[float, Path | None]:
    """Returns the memory limit in bytes, and the cgroup that sets it, or None if no cgroup does."""
    limits: list[tuple[float, Path | None]] = [(installed_memory(), None)]
    for file in _limit_files("memory", "memory.max", "memory.limit_in_bytes"):
        with contextlib.suppress(OSError, ValueError):  # no such file, or "max"
            limits.append((int(file.read_text()), file.parent))
    return min(limits, key=lambda limit: limit[0])


def _limit_files(controller: str, name: str, name_in_version_1: str) -> Iterator[Path]:
    yield CGROUPS / name
    with contextlib.suppress(OSError):
        for line in (PROC / "self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            group = PurePosixPath(path.lstrip("/"))
            for folder in (group, *group.parents):
                if not controllers:  # version 2
                    yield CGROUPS / folder / name
                elif controller in controllers.split(","):
                    yield CGROUPS / controller / folder / name_in_version_1


def own_memory(pid: int) -> int:
    """Returns the bytes that a process has written to. What is only allocated, or mapped from a file, takes none."""
    return _read_sizes(PROC / str(pid) / "status").get("RssAnon", 0)


def disk_space(folder: Path) -> float:
    """Returns the free space of a folder's file system, plus what the tensor files in the folder take already."""
    try:
        usage = shutil.disk_usage(folder)
        if not usage.total:  # some network file systems do not say
            return math.inf
        own = (*folder.glob("*.safetensors"), *folder.glob("script-checkpoints/**/*"))
        return usage.free + sum(file.stat().st_size for file in own)
    except OSError:
        return math.inf
