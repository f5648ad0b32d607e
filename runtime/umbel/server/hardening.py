"""Limits that the server process sets for itself before it receives an update."""

import ctypes
import os
import resource

from umbel.server.telemetry import logs

PR_SET_DUMPABLE = 4  # see prctl(2)
OPEN_FILES = 2**18  # spec.pool.waiting allows 100,000 devices, and a gRPC client has two connections
DUMPABLE = "UMBEL_TEST_DUMPABLE"  # "1" lets a test read the memory of the process


def harden() -> None:
    """Protect the updates in memory, and keep private data out of logs and files.

    The process writes no core dumps, other processes of the same user cannot trace it, and only its owner can read its
    files. Messages of libraries do not get into the log. Systems without prctl only lack the protection from tracing.
    """
    os.umask(0o077)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    prctl = getattr(ctypes.CDLL(None), "prctl", None)
    if prctl is not None and os.environ.get(DUMPABLE) != "1":
        prctl(PR_SET_DUMPABLE, 0, 0, 0, 0)
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # gRPC's core would write addresses of silos to standard error
    logs.redirect_libraries()


def allow_connections() -> None:
    """Raise the limit of open files. With the usual 1,024, a thousand silos would leave none for a checkpoint."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(OPEN_FILES, hard)
    while soft != resource.RLIM_INFINITY and soft < wanted:
        try:
            return resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        except ValueError:  # macOS has a maximum that the hard limit does not show
            wanted //= 2
