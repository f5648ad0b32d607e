"""Asks a fork server of `umbel run` for a process, in place of starting a new Python.

`umbel.runner.forking` describes the design. This module is the asking side. A fork server is reached through a socket
that a process inherits, so it has no address that others could connect to. Each message on that socket is either
`START` with the descriptors for a new process, or the name of a module that the server should import.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator

VARIABLE = "UMBEL_FORK_SERVER"  # the descriptor of the socket to the fork server for the user's code
START = b"!"
# The packages whose modules a fork server imports on request. A package may be added only if its import makes no
# generator or key that `umbel.runner.forking.renewal` leaves as it is, since all silos would share that.
SHARED = frozenset(
    ("lightning", "pandas", "peft", "pytorch_lightning", "scipy", "sklearn", "torch", "torchvision", "transformers")
)


class _Inherited:
    """The socket to the fork server, if this process has inherited one."""

    server: socket.socket | None = None


def inherit() -> None:
    """Takes over the socket that the environment names, if any. This process's own children do not get it."""
    number = os.environ.pop(VARIABLE, "")
    if number.isdigit():
        _Inherited.server = socket.socket(fileno=int(number))
        _Inherited.server.set_inheritable(False)


@contextlib.contextmanager
def using(server: socket.socket | None) -> Iterator[None]:
    """Makes ``server`` the fork server for the user's code during the block."""
    before = _Inherited.server
    _Inherited.server = server
    try:
        yield
    finally:
        _Inherited.server = before


def for_user_code() -> socket.socket | None:
    """Returns the socket to the fork server for the user's code; None outside of a local run or a simulation."""
    return _Inherited.server


def share(server: socket.socket, module: str) -> None:
    """Has the server import a module of a package in `SHARED`, so that all later processes find it imported."""
    with contextlib.suppress(OSError):  # without the server, each process imports the module itself
        server.send(module.encode(), socket.MSG_NOSIGNAL)
