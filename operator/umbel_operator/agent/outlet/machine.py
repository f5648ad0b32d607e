"""The outlet's process on a machine or a login node. `outlet_process` starts it.

It reads the clients' servers and the silo's key from the state directory, so it needs no agent. It ends when the agent
wants another outlet, or when its agent has ended and no client needs it.
"""

import asyncio
import contextlib
import dataclasses
import json
import os
import socket
import sys
from collections.abc import Iterable
from pathlib import Path

from umbel_operator.agent.decisions.joining import JoinError
from umbel_operator.agent.decisions.routes import Routes, address
from umbel_operator.agent.outlet.forwarding import OutletServer
from umbel_operator.agent.storage.directory import ClientFolder, StateDirectory
from umbel_operator.agent.storage.membership import FileStore
from umbel_operator.service import logs
from umbel_operator.service.stopping import until_stopped
from umbel_operator.tunnel import password_guard

WANTED = "outlet.token"  # in the state directory: the token of the outlet that is to run
POLL_SECONDS = 2.0


@dataclasses.dataclass(frozen=True, slots=True)
class OutletStart:
    """The startup settings that the agent passes to its outlet.

    Attributes:
        agent: The agent's process ID.
        sockets: The file descriptors of the listening sockets.
        entrance: Whether the silo has joined through an entrance.
    """

    directory: str
    token: str
    agent: int
    sockets: list[int]
    connections: int
    entrance: bool

    def text(self) -> str:
        return json.dumps(dataclasses.asdict(self))


def read(path: Path) -> str:
    """Returns "" if there is no such file. Raises OSError."""
    try:
        return path.read_text("ascii", "replace")
    except FileNotFoundError:
        return ""


def is_needed(folders: Iterable[ClientFolder]) -> bool:
    """Whether a client was started, and has not learned of its job's end."""
    return bool(routes(folder for folder in folders if folder.report is None))


def routes(folders: Iterable[ClientFolder]) -> Routes:
    """Returns addresses by the names in the servers' certificates. They are taken from the recorded starts, because a
    client that is being stopped may still send its work."""
    starts = [folder.start for folder in folders if folder.start is not None and not folder.start.refused]
    addresses = ((start.server.name.lower(), address(start.server)) for start in starts)
    return {name: route for name, route in addresses if route is not None}


async def serve(start: OutletStart) -> None:
    directory = StateDirectory(Path(start.directory))
    store = FileStore(directory.path)
    password_guard.install(store.proxy_notes(), of_agent=True)

    async def read_routes() -> Routes:
        if start.entrance:
            try:
                membership = await store.load()
            except JoinError as error:
                raise OSError(str(error)) from None
            if membership is None or not membership.joined:
                return {}
            entrance = membership.entrance()
            if entrance is None:
                return {}
            outlet.entrance = lambda: entrance
        return routes(await asyncio.to_thread(directory.all))

    def is_over() -> bool:
        with contextlib.suppress(OSError):  # a shared file system may fail for a moment
            if read(directory.path / WANTED) != start.token:
                return True
            return os.getppid() != start.agent and not is_needed(directory.all())
        return False

    async with contextlib.AsyncExitStack() as stack:
        outlet = OutletServer(read_routes, start.connections)
        stack.push_async_callback(outlet.close)
        await outlet.accept([socket.socket(fileno=number) for number in start.sockets])
        while True:
            await asyncio.sleep(POLL_SECONDS)
            if await asyncio.to_thread(is_over):
                return


if __name__ == "__main__":
    logs.set_up()
    asyncio.run(until_stopped(serve(OutletStart(**json.loads(sys.argv[1])))))
