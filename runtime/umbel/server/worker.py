"""The thread that does the slow work of the rounds: arithmetic on the model, and writing to disk."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

SMALL_BYTES = 256 * 1024  # checking or adding this much is faster than handing it to another thread

T = TypeVar("T")


class WorkerThread:
    """Does one piece of work after the other, in the order in which they were given.

    So a commit finds every update in the sum that was accepted before it.
    """

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="aggregation")

    def submit(self, work: Callable[..., T], *arguments: object) -> Future[T]:
        return self._thread.submit(work, *arguments)

    async def run(self, work: Callable[..., T], *arguments: object) -> T:
        """Returns what ``work`` returns, once its turn has come."""
        return await asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)

    def close(self) -> None:
        self._thread.shutdown()


def at_once(work: Callable[..., T], *arguments: object) -> Future[T]:
    """Does the work in the calling thread. Otherwise this is the same as `WorkerThread.submit`."""
    done: Future[T] = Future()
    try:
        done.set_result(work(*arguments))
    except Exception as error:
        done.set_exception(error)
    return done
