"""Stops a client at a signal, after it has sent its current work if there is time."""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from umbel.common.contracts import exit_codes


async def until_stopped(work: Coroutine[Any, Any, None], leave: Callable[[], Awaitable[None]] | None = None) -> int:
    """Returns the exit code: DONE once ``work`` has ended, or STOPPED if a signal came first.

    At a signal, ``leave`` is awaited before ``work`` is cancelled. A second INT cancels it at once. A second TERM does
    not, since schedulers may send it several times.
    """
    task = asyncio.ensure_future(work)
    leaving: asyncio.Future[None] | None = None

    def stop(number: signal.Signals) -> None:
        nonlocal leaving
        if leave is None or (leaving is not None and number == signal.SIGINT):
            task.cancel()
        elif leaving is None:
            leaving = asyncio.ensure_future(leave())
            leaving.add_done_callback(lambda _: task.cancel())

    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop, number)
    try:
        await task
    except asyncio.CancelledError:
        return exit_codes.STOPPED
    finally:
        if leaving is not None:
            leaving.cancel()
    return exit_codes.DONE


def ignore_term() -> None:
    """Ignore further TERMs while the process ends. The event loop would otherwise give TERM its usual effect when it
    closes, and a scheduler that repeats it would end the process by the signal instead of with its exit code."""
    asyncio.get_running_loop().remove_signal_handler(signal.SIGTERM)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
