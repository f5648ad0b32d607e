"""The environment variables that every process of a local run must have from its start."""

import os

from umbel.common.processes.hash_seed import with_hash_seed
from umbel.common.threads import ONE_THREAD


def for_children(*, has_machine: bool = False) -> dict[str, str]:
    """Returns this process's environment, plus the variables that a run's processes need.

    Each process gets one thread. The processes share the machine's cores, so more threads would only wait for each
    other.

    Args:
        has_machine: Whether the process is the only silo on this machine. The user's own thread settings then apply.
    """
    threads = {} if has_machine and ONE_THREAD.keys() & os.environ.keys() else ONE_THREAD
    return {**with_hash_seed(os.environ), **threads, "MALLOC_ARENA_MAX": "2", "PYTHONUNBUFFERED": "1"}
