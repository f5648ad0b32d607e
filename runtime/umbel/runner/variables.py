"""The environment variables that every process of a local run must have from its start."""

from __future__ import annotations

import os

from umbel.common.processes.hash_seed import with_hash_seed
from umbel.common.threads import ONE_THREAD


def for_children(*, has_machine: bool = False) -> dict[str, str]:
    """Returns this process's environment with those variables.

    The processes share the machine's cores, so that more threads in each would only wait for one another.
    ``has_machine``: the process is the only silo here, so the user's own numbers of threads count.
    """
    threads = {} if has_machine and ONE_THREAD.keys() & os.environ.keys() else ONE_THREAD
    return {**with_hash_seed(os.environ), **threads, "MALLOC_ARENA_MAX": "2", "PYTHONUNBUFFERED": "1"}
