"""Lets work go on when its caller is cancelled.

`asyncio.shield` logs a traceback if the work then fails. But that is the usual end of a request to a process or a
connection that is being closed.
"""

import asyncio
from collections.abc import Awaitable


async def shielded[T](work: Awaitable[T]) -> T:
    task = asyncio.ensure_future(work)
    task.add_done_callback(lambda done: done.cancelled() or done.exception())  # retrieve it for asyncio
    await asyncio.wait([task])
    return task.result()
