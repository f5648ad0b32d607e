"""Virtual time that passes only while all tasks wait. Hours of a cluster's life take a second."""

import asyncio
import contextlib
import random
import time as real
from collections.abc import Coroutine, Iterator
from types import ModuleType
from typing import Any
from unittest.mock import patch

# Every pass of the loop takes at least so long, or a wait that rounding has made 0 long would be repeated for ever.
PASS_SECONDS = 1e-6
BEGINNING = float(int(real.time()))  # certificates are real, and know the true time


class Loop(asyncio.SelectorEventLoop):
    """An event loop in which nothing may wait for the outside world."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        selector = self._selector  # type: ignore[attr-defined]
        select = selector.select

        def skip(timeout: float | None) -> Any:
            assert timeout is not None, "everybody waits for ever"
            self.now += max(PASS_SECONDS, timeout)
            return select(0)

        selector.select = skip

    def time(self) -> float:
        return self.now


class Clock:
    """Replaces the module `time` for code that runs in such a loop."""

    @staticmethod
    def monotonic() -> float:
        return asyncio.get_running_loop().time()

    @staticmethod
    def time() -> float:
        return BEGINNING + asyncio.get_running_loop().time()


@contextlib.contextmanager
def _clocks(modules: tuple[ModuleType, ...]) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for module in modules:
            stack.enter_context(patch.object(module, "time", Clock))
            if hasattr(module, "random"):  # the jitter of pauses decides how many changes one write reports
                stack.enter_context(patch.object(module, "random", random.Random(0)))
        yield


def run(work: Coroutine[Any, Any, None], *modules: ModuleType) -> None:
    """``modules``: those whose `time` is replaced, and whose `random` is seeded."""
    with _clocks(modules), asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(work)
