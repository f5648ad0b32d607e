"""Runs a supervisor while the caller has an event loop of its own, as in a notebook.

The supervisor's loop gets a thread. Only the main thread receives Ctrl-C, so it is passed on from there.
"""

import asyncio
import contextlib
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any

from umbel.runner.supervisor import RunResult, Supervisor


def in_background(make: Callable[[], Supervisor]) -> RunResult:
    """Wait for the end of the supervisor that ``make`` returns. Ctrl-C interrupts it."""
    ready: Future[Callable[[], None]] = Future()
    ended: Future[RunResult] = Future()

    async def supervise() -> RunResult:
        supervisor = make()
        loop = asyncio.get_running_loop()
        ready.set_result(lambda: _call_in(loop, supervisor.interrupt))
        return await supervisor.run()

    def work() -> None:
        try:
            ended.set_result(asyncio.run(supervise()))
        except BaseException as error:
            ended.set_exception(error)

    with _at_ctrl_c(lambda: ready.add_done_callback(lambda interrupt: interrupt.result()())):
        # If the interpreter exits, it does not wait for this thread, and the kernel ends the processes.
        threading.Thread(target=work, name="umbel.run", daemon=True).start()
        return ended.result()


def _call_in(loop: asyncio.AbstractEventLoop, function: Callable[[], None]) -> None:
    with contextlib.suppress(RuntimeError):  # the loop is closed: the run has just ended
        loop.call_soon_threadsafe(function)


@contextlib.contextmanager
def _at_ctrl_c(interrupt: Callable[[], None]) -> Iterator[None]:
    """Call ``interrupt`` at Ctrl-C, unless this thread does not receive it or it has no effect here."""
    before: Any = signal.getsignal(signal.SIGINT)
    if threading.current_thread() is not threading.main_thread() or not callable(before):
        yield
        return
    signal.signal(signal.SIGINT, lambda *_: interrupt())
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)
