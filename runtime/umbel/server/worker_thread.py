"""The thread that does the slow work of the rounds: arithmetic on the model, and writing to disk."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

SMALL_BYTES = 256 * 1024  # checking or adding this much is faster than handing it to another thread


class WorkerThread:
    """A thread that does one piece of work after the other, in the order in which they were given.

    So a commit finds every update in the sum that was accepted before it.
    """

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="aggregation")

    def submit[T](self, work: Callable[..., T], *arguments: object) -> Future[T]:
        return self._thread.submit(work, *arguments)

    async def run[T](self, work: Callable[..., T], *arguments: object) -> T:
        """Returns what ``work`` returns, once its turn has come."""
        return await asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)

    def close(self) -> None:
        self._thread.shutdown()


async def to_the_end[T](work: asyncio.Future[T]) -> T:
    """Returns the result of work that writes to an upload's buffer. If the caller is cancelled, the work still ends
    first, because another upload gets the buffer then."""
    cancelled = False
    while not work.done():
        try:
            await asyncio.wait([work])
        except asyncio.CancelledError:
            cancelled = True
    if cancelled:
        work.exception()  # or asyncio would log that nobody has seen it
        raise asyncio.CancelledError
    return work.result()
