"""Asks a fork server of `umbel run` for a process, in place of starting a new Python.

`umbel.runner.forking` describes the design. This module is the asking side. A fork server is reached through a socket
that a process inherits, so it has no address that others could connect to. Each message on that socket is `START`
with the descriptors for a new process, the name of a module that the server should import, a number to add to
`Inherited.draws`, or `QUIT`.
"""

import contextlib
import os
import socket
from collections.abc import Iterator
from contextvars import ContextVar

VARIABLE = "UMBEL_FORK_SERVER"  # the descriptor of the socket to the fork server for the user's code
START = b"!"
QUIT = b"."
# The packages whose modules a fork server imports on request. A package may be added only if its import makes no
# generator or key that `umbel.runner.forking.renewal` leaves as it is, since all silos would share that.
SHARED = frozenset(("lightning", "pandas", "peft", "pytorch_lightning", "scipy", "sklearn", "torch", "transformers"))


class Inherited:
    """What this process has from a fork server.

    Attributes:
        server: The socket to the fork server for the user's code.
        draws: How many words of 32 bits the shared imports draw from the module `random` in a new interpreter.
    """

    server: socket.socket | None = None
    draws = 0


_in_use: ContextVar[socket.socket | None] = ContextVar("fork_server")


def inherit() -> None:
    """Takes over the socket that the environment names, if any. This process's own children do not get it."""
    number = os.environ.pop(VARIABLE, "")
    if number.isdigit():
        Inherited.server = socket.socket(fileno=int(number))
        Inherited.server.set_inheritable(False)


@contextlib.contextmanager
def using(server: socket.socket | None) -> Iterator[None]:
    """Makes ``server`` the fork server for the user's code during the block. Other threads may simulate other jobs,
    whose imports differ, so it holds only for this one."""
    before = _in_use.set(server)
    try:
        yield
    finally:
        _in_use.reset(before)


def for_user_code() -> socket.socket | None:
    """Returns the socket to the fork server for the user's code; None outside of a local run or a simulation."""
    return _in_use.get(Inherited.server)


def tell(server: socket.socket, message: bytes) -> None:
    """Sends a message that needs no answer."""
    with contextlib.suppress(OSError):  # without the server, each process does its own imports
        server.send(message, socket.MSG_NOSIGNAL)
