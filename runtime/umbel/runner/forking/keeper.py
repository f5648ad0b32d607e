"""The keeper: the parent of one forked process, on behalf of the process that has asked for it.

The two speak lines of JSON over a connection of their own. The request comes first. The new process answers with its
pid once it is ready for signals, and the keeper adds the exit code when the process and all its workers have ended.
"""

import json
import os
import select
import signal
import socket
from collections.abc import Mapping, Sequence
from typing import NoReturn

from umbel.common.processes import hash_seed, lifeline, orphans
from umbel.runner.forking import renewal

# Slurm and systemd send these to all processes of a job. The keeper outlasts them, because its end would kill the
# process before that has saved its work.
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)


def start(descriptors: Sequence[int], set_by_imports: Mapping[str, str]) -> renewal.ForkRequest:
    """Forks the process. Returns only in that process, once it is ready to run the request's module.

    Args:
        descriptors: The file descriptor of the connection, followed by those for the process.
        set_by_imports: The environment variables that the fork server's imports have set, as they would have in a new
            Python.
    """
    connection = socket.socket(fileno=descriptors[0])
    passed = descriptors[1:]
    with connection.makefile("rb") as stream:
        request = renewal.ForkRequest(**json.loads(stream.readline()))
    if request.environment.get(hash_seed.VARIABLE) != os.environ.get(hash_seed.VARIABLE):
        os._exit(0)  # only a new Python can have another seed
    keeper = os.getpid()
    orphans.inherit_orphans(True)
    pid = os.fork()
    if pid:
        for descriptor in passed:
            os.close(descriptor)
        _keep(pid, connection)
    renewal.renew(request, {**set_by_imports, lifeline.VARIABLE: str(keeper)})
    lifeline.hold()
    with connection:
        _send(connection, pid=os.getpid())
    renewal.place(passed, request.numbers)
    renewal.reopen_streams()
    return request


def _keep(pid: int, connection: socket.socket) -> NoReturn:
    try:
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        code = _wait(pid, connection)
        orphans.end(frozenset())
        _send(connection, code=code)
    finally:
        os._exit(0)


def _wait(pid: int, connection: socket.socket) -> int:
    """Returns the exit code of the process. Kills it if the connection closes, as it does when the asking side dies."""
    woken, waking = os.pipe()
    os.set_blocking(waking, False)
    signal.set_wakeup_fd(waking)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    while True:
        ended, status = os.waitpid(-1, os.WNOHANG)  # also collects orphans that have ended
        if ended == pid:
            return os.waitstatus_to_exitcode(status)
        if ended:
            continue
        if connection.fileno() in select.select([connection.fileno(), woken], [], [])[0]:
            os.kill(pid, signal.SIGKILL)
            return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        os.read(woken, 1024)


def _send(connection: socket.socket, **message: int) -> None:
    connection.sendall(json.dumps(message).encode() + b"\n")
