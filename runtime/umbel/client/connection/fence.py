"""Stops the older one of two processes that were started as the same client.

A site may lose a node on which a client goes on running, and start the client elsewhere. When the node is back, the two
must not take turns. The site writes the newer client's token to a file, and a client with another token stops.
"""

import asyncio
import logging
from pathlib import Path

log = logging.getLogger("umbel.client")

POLL_SECONDS = 5.0


def holds(file: Path, token: str) -> bool:
    """Whether the file holds the token. A missing file means that no client is wanted; an unreadable one changes
    nothing."""
    try:
        return file.read_text().strip() == token
    except FileNotFoundError:
        return False
    except OSError:
        return True


async def until_taken_over(file: Path, token: str, every: float = POLL_SECONDS) -> None:
    """Returns when the file no longer holds the token."""
    while await asyncio.to_thread(holds, file, token):  # noqa: ASYNC110 - another machine writes it
        await asyncio.sleep(every)
    log.warning("this client was restarted elsewhere, or is no longer needed; stopping")
