"""The process that supervises a cluster from outside its namespaces.

When it is asked to end, or the cluster's owner dies, it stops the cluster and removes what is left.
"""

import contextlib
import fcntl
import json
import os
import select
import shutil
import signal
import socket
import sys
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

from . import cgroups, inside, layout, linux, network, registry, removal
from .layout import Layout
from .tools import ClusterError

OWNER = "UMBEL_CLUSTER_OWNER"  # if this variable is set, a new cluster ends with the process whose number it has
POLL_SECONDS = 0.5  # how often the owner is checked


def serve(own: Layout, answer: int) -> NoReturn:
    """Starts the cluster. Writes one JSON line to the descriptor `answer` when it is ready or has failed."""
    if sys.platform != "linux":
        raise ClusterError("a Kubernetes node needs Linux")
    owner = [linux.pidfd_open(int(os.environ[OWNER]))] if OWNER in os.environ else []
    lock = os.open(own.folder / "lock", os.O_RDWR | os.O_CREAT)
    fcntl.flock(lock, fcntl.LOCK_EX)
    (own.folder / "supervisor.pid").write_text(str(os.getpid()))
    inside.log_to(own.folder / "logs/supervisor.log")
    listeners = inside.Listeners(socket.create_server(("127.0.0.1", own.port)), registry.listen(own))
    told, tell = os.pipe()
    network.load_modules()
    cgroups.create(own.cgroup)
    # The next child is the first process of a namespace.
    os.unshare(os.CLONE_NEWPID)
    signal.pthread_sigmask(signal.SIG_BLOCK, ENDING)
    first = os.fork()
    if first == 0:
        os.close(lock)
        os.close(told)
        os.close(answer)
        _inside(own, listeners, tell)
    linux.forget_process_namespace()
    os.close(tell)
    for listener in listeners:
        listener.close()
    (own.folder / "first.pid").write_text(str(first))
    if not _report(own, first, told, answer):
        _keep_logs(own)
    _until_end(first, owner)
    _remove(own)
    os._exit(0)


ENDING = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD}


def _inside(own: Layout, listeners: inside.Listeners, tell: int) -> NoReturn:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDING)
    try:
        linux.die_with_parent(signal.SIGKILL)
        cgroups.join(own.cgroup)
        linux.separate_mounts_and_network()
        inside.run(own, listeners, lambda: _tell(tell, {"ready": True}))
    except BaseException as error:
        traceback.print_exc()
        _tell(tell, {"error": f"{type(error).__name__}: {error}"})
    os._exit(1)


def _report(own: Layout, first: int, told: int, answer: int) -> bool:
    """Passes on the first process's report. A ready cluster is first linked to the other clusters."""
    with os.fdopen(told) as stream:
        line = stream.readline() or '{"error": "the first process ended"}'
    ready = "ready" in json.loads(line)
    if ready:
        with locked():
            for other, pid in running():
                if other != own:
                    _connect(own, first, other, pid)
            (own.folder / "ready").touch()
    with contextlib.suppress(BrokenPipeError):
        _tell(answer, json.loads(line))
    return ready


def _connect(own: Layout, first: int, other: Layout, pid: int) -> None:
    try:
        network.connect(own, first, other, pid)
    except ClusterError:
        if network.has(pid):  # otherwise the other cluster has ended meanwhile
            raise


def _until_end(first: int, owner: list[int]) -> None:
    """``owner``: a descriptor that is readable once the owner has ended; empty if the cluster has no owner."""
    if sys.platform != "linux":
        raise ClusterError("a Kubernetes node needs Linux")
    while not select.select(owner, [], [], 0)[0]:
        received = signal.sigtimedwait(ENDING, POLL_SECONDS)
        if received is not None and received.si_signo != signal.SIGCHLD:
            break
        if os.waitpid(first, os.WNOHANG) != (0, 0):
            return
    os.kill(first, signal.SIGKILL)
    os.waitpid(first, 0)  # returns when nothing is left in its namespace


def _keep_logs(own: Layout) -> None:
    shutil.rmtree(layout.failed(own.name), ignore_errors=True)
    shutil.copytree(own.folder / "logs", layout.failed(own.name))


def _remove(own: Layout) -> None:
    cgroups.remove(own.cgroup)
    removal.remove(own.folder)


def _tell(descriptor: int, what: dict[str, object]) -> None:
    os.write(descriptor, json.dumps(what).encode() + b"\n")
    os.close(descriptor)


def alive(of: Layout) -> bool:
    """Whether the cluster's supervisor is running. The cluster need not be ready."""
    try:
        descriptor = os.open(of.folder / "lock", os.O_RDWR)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False


def running() -> list[tuple[Layout, int]]:
    """The clusters that are ready, each with the process that holds its namespaces."""
    found = [each for each in layout.every() if (each.folder / "ready").exists() and alive(each)]
    return [(each, int((each.folder / "first.pid").read_text())) for each in found]


@contextlib.contextmanager
def locked() -> Iterator[None]:
    """Holds the lock under which clusters are named, numbered and connected."""
    layout.clusters().mkdir(parents=True, exist_ok=True)
    with Path(layout.clusters() / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def main(name: str, answer: int) -> NoReturn:
    own = layout.load(name)
    assert own is not None
    try:
        serve(own, answer)
    except BaseException as error:
        traceback.print_exc()
        _keep_logs(own)
        _tell(answer, {"error": f"{type(error).__name__}: {error}"})
        _remove(own)
    sys.exit(1)
