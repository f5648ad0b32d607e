"""Opens listening sockets for IPv4 and IPv6, and closes them without losing a connection."""

import asyncio
import socket

EVERY_ADDRESS = ("", "0.0.0.0", "::")


def listen(host: str, port: int, backlog: int | None = None) -> socket.socket:
    """Returns a listening socket. Raises OSError.

    As in gRPC, 0.0.0.0 and :: both mean every address of IPv4 and IPv6. So a pod has the same arguments in any cluster,
    also if its image is of an earlier release, for which :: would exclude IPv4.
    """
    if host in EVERY_ADDRESS and socket.has_dualstack_ipv6():
        return socket.create_server(("::", port), family=socket.AF_INET6, backlog=backlog, dualstack_ipv6=True)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.create_server((host, port), family=family, backlog=backlog)


async def stop_accepting(listening: socket.socket) -> None:
    """Stops accepting connections. Await this before closing the socket's ``asyncio.Server``.

    If the Server closes in the same pass of the event loop in which a connection was accepted, it refuses that
    connection (by an assertion in ``_attach`` that nobody sees) and leaves it open. The caller would wait for an answer
    until it gives up. After this function, every accepted connection belongs to the Server, and no more are accepted.
    """
    asyncio.get_running_loop().remove_reader(listening)
    await asyncio.sleep(0)
