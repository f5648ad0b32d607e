"""Opens the outlet inside the agent, after a restart at the same port, so that running clients find it again."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from umbel.wire.address import join
from umbel_operator import logs
from umbel_operator.agent.backends.local.directory import StateDirectory, write
from umbel_operator.agent.outlet.relay import Relay
from umbel_operator.agent.outlet.routes import Routes, routes
from umbel_operator.agent.outlet.settings import RelaySettings as Wanted
from umbel_operator.tunnel.dial import Entrance

PORT = "relay.port"


@asynccontextmanager
async def open_relay(
    wanted: Wanted, directory: StateDirectory, entrance: Callable[[], Entrance] | None = None
) -> AsyncIterator[str]:
    """Yields HOST:PORT, as the clients reach the relay. ``entrance``: as in `Relay`. Raises OSError."""

    async def look() -> Routes:
        return routes(await asyncio.to_thread(directory.all))

    relay = Relay(look, wanted.connections)
    relay.entrance = entrance
    kept = kept_port(directory.path / PORT)
    ports = (wanted.port,) if wanted.port else (*((kept,) if kept else ()), 0)
    try:
        port = await relay.start(wanted.host, ports)
        if kept and not wanted.port and port != kept:
            logs.warning("the relay's port was taken: clients are started again with another", name=str(port))
        if port != kept:
            write(directory.path / PORT, f"{port}\n")
        await relay.look()
        yield join(wanted.address or wanted.host, port)
    finally:
        await relay.close()


def kept_port(path: Path) -> int | None:
    """Returns the recorded port; None if there is none, or no valid one."""
    try:
        port = int(path.read_text())
    except (OSError, ValueError):
        return None
    return port if 0 < port < 65536 else None
