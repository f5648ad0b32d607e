"""Runs all ranks of a client on one machine, such as one for each GPU of a pod.

Each rank has its own process for the user's code. The ends of the channel are those that ranks on several nodes use,
but they are all tasks of the client's process. So there is still one process to signal, and one exit code.
"""

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator

from umbel.client.channel.process import END_SECONDS, Start, start
from umbel.client.channel.requests import ClientSetup
from umbel.client.ranks.follower import follow
from umbel.client.ranks.leader import Leader, leading
from umbel.client.ranks.place import Place
from umbel.wire.credentials import Credentials


@contextlib.asynccontextmanager
async def local_ranks(
    setup: ClientSetup, size: int, credentials: Credentials, start: Start = start
) -> AsyncIterator[Leader]:
    """Starts all ranks, and yields the first. They end when the context does."""
    attempt = secrets.token_hex(8)
    first, *places = (Place(rank, size, rank, attempt) for rank in range(size))
    followers = [asyncio.create_task(follow(setup, place, credentials, start)) for place in places]
    try:
        async with leading(setup, first, credentials, "127.0.0.1", start) as leader:
            yield leader
    finally:
        await asyncio.wait(followers, timeout=2 * END_SECONDS)
        for follower in followers:
            follower.cancel()
        await asyncio.gather(*followers, return_exceptions=True)
