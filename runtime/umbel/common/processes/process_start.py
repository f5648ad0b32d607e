"""Starts a process so that a cancellation leaves none of its children behind."""

import asyncio
import contextlib
from asyncio.subprocess import Process
from collections.abc import Awaitable, Callable


async def start_or_undo(start: Awaitable[Process], end: Callable[[Process], Awaitable[None]]) -> Process:
    """Returns the process of ``start``. If the caller is canceled, the start is completed, and ``end`` undoes it.

    asyncio itself would kill only the first process, and then wait until its children have closed its pipes.
    """
    starting = asyncio.ensure_future(start)
    try:
        return await asyncio.shield(starting)
    except asyncio.CancelledError:
        with contextlib.suppress(OSError):  # the command could not be started
            await end(await starting)
        raise
