"""System calls for namespaces, mounts and child processes."""

import ctypes
import os
import sys
from pathlib import Path

MS_NOSUID, MS_NODEV, MS_NOEXEC, MS_BIND, MS_REC, MS_PRIVATE, MS_SHARED = 2, 4, 8, 4096, 16384, 1 << 18, 1 << 20
PR_SET_PDEATHSIG = 1
SYS_PIDFD_OPEN = 434
NEEDS_LINUX = "namespaces need Linux"

_libc = ctypes.CDLL(None, use_errno=True)


def separate_mounts_and_network() -> None:
    if sys.platform != "linux":
        raise OSError(NEEDS_LINUX)
    os.unshare(os.CLONE_NEWNS | os.CLONE_NEWNET)


def forget_process_namespace() -> None:
    """Makes future children start in this process's own PID namespace again."""
    if sys.platform != "linux":
        raise OSError(NEEDS_LINUX)
    own = os.open("/proc/self/ns/pid", os.O_RDONLY)
    os.setns(own, os.CLONE_NEWPID)
    os.close(own)


def enter_network(pid: int) -> None:
    """Moves the calling thread into the network namespace of `pid`."""
    if sys.platform != "linux":
        raise OSError(NEEDS_LINUX)
    with open(f"/proc/{pid}/ns/net") as namespace:
        os.setns(namespace, os.CLONE_NEWNET)


def mount(source: str, target: Path, kind: str = "", flags: int = 0, data: str = "") -> None:
    done = _libc.mount(source.encode(), bytes(target), kind.encode(), ctypes.c_ulong(flags), data.encode())
    _check(done, f"mount {kind or source} at {target}")


def pidfd_open(pid: int) -> int:
    """Returns a descriptor that is readable once the process has ended. Conda's Python lacks `os.pidfd_open`."""
    descriptor = int(_libc.syscall(SYS_PIDFD_OPEN, pid, 0))
    _check(descriptor, "pidfd_open")
    return descriptor


def die_with_parent(signum: int) -> None:
    parent = os.getppid()
    _check(_libc.prctl(PR_SET_PDEATHSIG, signum), "prctl")
    if os.getppid() != parent:
        os.kill(os.getpid(), signum)


def _check(result: int, what: str) -> None:
    if result < 0:
        error = ctypes.get_errno()
        raise OSError(error, f"{what}: {os.strerror(error)}")
