"""Ends the workers that a child process leaves behind. The kernel hands these orphans to this process.

Only Linux can do this. Elsewhere such workers go on running, as after any script.
"""

import contextlib
import ctypes
import os
import signal
import sys
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36


def adopt() -> frozenset[int]:
    """Makes this process inherit the orphans among its descendants. Returns its present children."""
    inherit_orphans(True)
    return frozenset(_children())


def end(others: frozenset[int]) -> None:
    """Kills all children except ``others``, then the children that these leave, and so on. Then stops inheriting
    orphans."""
    while found := [pid for pid in _children() if pid not in others]:
        for pid in found:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            with contextlib.suppress(ChildProcessError):
                os.waitpid(pid, 0)
    inherit_orphans(False)


def inherit_orphans(inherits: bool) -> None:
    """Sets whether descendants whose parent has ended become children of this process."""
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, int(inherits), 0, 0, 0)


def _children() -> list[int]:
    if sys.platform == "linux":
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:  # there is none, as usual, and the search reads a file for each process
            return []
    own = str(os.getpid())
    found = []
    for listed in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            _, parent = listed.read_text(errors="replace").rpartition(")")[2].split()[:2]
            if parent == own:
                found.append(int(listed.parent.name))
    return found
