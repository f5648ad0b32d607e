"""Starts ``python -m MODULE`` with a lifeline, so that the user's code in it never outlives the process that asked.

This is for callers that need neither an event loop nor a fork; the others use `spawn`. What parent and child
say to each other is up to them. The module has to call `lifeline.hold` before it loads the user's code.
"""

import contextlib
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from umbel.common.processes import lifeline


def start_module(
    module: str, arguments: Sequence[str], environment: Mapping[str, str], *, safe_path: bool = False, **options: Any
) -> subprocess.Popen[bytes]:
    """Starts a child that ends with this process, and on Linux already with the calling thread.

    Args:
        environment: All of the child's variables, except for the lifeline.
        safe_path: Whether the working directory is left out of the child's ``sys.path``, as by ``python -P``.
        options: Those of `subprocess.Popen`, such as the streams.
    """
    python = [sys.executable, "-P"] if safe_path else [sys.executable]
    return subprocess.Popen([*python, "-m", module, *arguments], env=lifeline.add_to(environment), **options)


@contextlib.contextmanager
def running_module(
    module: str, arguments: Sequence[str], environment: Mapping[str, str], **options: Any
) -> Iterator[subprocess.Popen[bytes]]:
    """Yields a child of `start_module` that has no input. If it still runs at the block's end, it is killed."""
    with start_module(module, arguments, environment, stdin=subprocess.DEVNULL, **options) as child:
        try:
            yield child
        finally:
            child.kill()
