"""Polls a condition in a test of a device."""

import asyncio
from collections.abc import Callable

TICK = 0.002


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110 - the client offers no event
        await asyncio.sleep(TICK)
