"""Makes a fork look like a process that has just started, both to its own code and to tools such as `ps`."""

import contextlib
import ctypes
import fcntl
import io
import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

# Positions among the fields after the name in /proc/PID/stat; see proc(5).
ARGUMENTS_START = 45
ARGUMENTS_END = 46


class ForkRequest(NamedTuple):
    """A request to run a fork as ``python -m module arguments`` would run in ``directory``.

    Attributes:
        numbers: The numbers to give to the file descriptors that came with the request.
        group: The process group to join, or 0 for a new one.
        safe_path: Whether ``directory`` stays off the import path, as with ``python -P``.
    """

    module: str
    arguments: list[str]
    environment: dict[str, str]
    directory: str
    numbers: list[int]
    group: int
    safe_path: bool


def renew(request: ForkRequest, variables: Mapping[str, str]) -> None:
    """Gives this process all that the request asks for but the descriptors. ``variables`` are set in addition."""
    os.setpgid(0, request.group)
    os.chdir(request.directory)
    if not sys.flags.safe_path:  # then the fork server's own working directory comes first
        sys.path[:1] = [] if request.safe_path else [request.directory]
    os.environ.clear()
    os.environ.update({**request.environment, **variables})
    sys.orig_argv = [sys.executable, "-m", request.module, *request.arguments]
    _show_command_line(sys.orig_argv)
    _reseed()
    tempfile = sys.modules.get("tempfile")
    if tempfile:
        vars(tempfile)["tempdir"] = None  # torch's import has looked at TMPDIR, which the user's code may still set


def place(descriptors: Sequence[int], numbers: Sequence[int]) -> None:
    """Moves each descriptor to its number."""
    beyond = max(*descriptors, *numbers) + 1  # first out of the way, since one may have the number that another needs
    copies = [fcntl.fcntl(descriptor, fcntl.F_DUPFD, beyond) for descriptor in descriptors]
    for descriptor in descriptors:
        os.close(descriptor)
    for copy, number in zip(copies, numbers, strict=True):
        os.dup2(copy, number)
        os.close(copy)


def reopen_streams() -> None:
    """Makes the standard streams as Python does at its start. The streams inherited from the fork server were opened
    on /dev/null, so they still report that they can seek and are no terminal."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        raw = io.FileIO(number, old.mode, closefd=False)
        raw.name = f"<{name}>"
        buffer = io.BufferedReader(raw) if name == "stdin" else raw if old.write_through else io.BufferedWriter(raw)
        by_line = not old.write_through and (name == "stderr" or raw.isatty())
        new = io.TextIOWrapper(
            buffer,
            encoding=old.encoding,
            errors=old.errors,
            newline="\n",
            line_buffering=by_line,
            write_through=old.write_through,
        )
        new.mode = old.mode  # type: ignore[misc]
        setattr(sys, name, new)
        setattr(sys, f"__{name}__", new)


def _reseed() -> None:
    """Gives new entropy to the generators and keys that were made at import, which all forks would otherwise share.
    Python does so itself for the module `random`."""
    numpy_random = sys.modules.get("numpy.random")
    if numpy_random:
        numpy_random.seed()
    torch = sys.modules.get("torch")
    if torch:
        torch.default_generator.seed()  # `torch.seed` would also look for GPUs
    sympy_random = sys.modules.get("sympy.core.random")
    if sympy_random:  # torch imports it
        sympy_random.seed()
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing:
        multiprocessing.current_process().authkey = os.urandom(32)


def _show_command_line(words: Sequence[str]) -> None:
    """Overwrites the memory from which the kernel reads the command line. Python itself keeps a copy elsewhere."""
    with contextlib.suppress(OSError, IndexError):  # without these fields, `ps` shows the fork server's command line
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
        start = int(fields[ARGUMENTS_START])
        end = int(fields[ARGUMENTS_END])
        if 0 < start < end:
            room = end - start
            ctypes.memmove(start, b"\0".join(map(os.fsencode, words))[: room - 1].ljust(room, b"\0"), room)
