"""A network namespace for a test, whose only way out is a proxy. Needs root and Linux."""

import asyncio
import contextlib
import ctypes
import os
import socket
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

CLONE_NEWNET = 0x40000000
PORT = 3128
URL = f"http://127.0.0.1:{PORT}"


class Inside:
    """``hosts``: maps ``name:port`` to the local address that the proxy connects to, in place of DNS. ``asked``: the
    targets that callers have requested.
    """

    def __init__(self, hosts: Mapping[str, tuple[str, int]]) -> None:
        self.hosts = dict(hosts)
        self.asked: list[str] = []
        self._made: list[Any] = []
        thread = threading.Thread(target=self._make)  # only this thread enters the new namespace
        thread.start()
        thread.join()
        self.namespace, self.listening = self._made

    def _make(self) -> None:
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "unshare")
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        self._made = [os.open("/proc/thread-self/ns/net", os.O_RDONLY), socket.create_server(("127.0.0.1", PORT))]

    def command(self, *words: Any) -> list[str]:
        """Wraps a command to run in the namespace."""
        return ["nsenter", f"--net=/proc/{os.getpid()}/fd/{self.namespace}", "--", *map(str, words)]

    def run(self, words: Sequence[Any], **environment: str) -> subprocess.CompletedProcess[str]:
        whole = {**without_proxies(), **environment}
        return subprocess.run(self.command(*words), env=whole, capture_output=True, text=True, timeout=60)

    async def serve(self, began: threading.Event) -> None:
        """Serves until `stop` is called."""
        self._loop, self._stopped = asyncio.get_running_loop(), asyncio.Event()
        async with await asyncio.start_server(self._connect, sock=self.listening):
            began.set()
            await self._stopped.wait()

    def stop(self) -> None:
        self._loop.call_soon_threadsafe(self._stopped.set)

    async def _connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        made = [writer]
        try:
            await self._relay(reader, made)
        except OSError, asyncio.IncompleteReadError, asyncio.CancelledError:  # `stop` cancels
            for each in made:
                each.transport.abort()

    async def _relay(self, reader: asyncio.StreamReader, made: list[asyncio.StreamWriter]) -> None:
        """``made``: holds the caller's connection. The connection to the target is appended."""
        (writer,) = made
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        verb, target, _ = head.split("\r\n")[0].split()
        self.asked.append(target)
        if verb != "CONNECT" or target not in self.hosts:
            writer.write(b"HTTP/1.1 502 Bad Gateway\r\n\r\n")
        else:
            there, back = await asyncio.open_connection(*self.hosts[target])
            made.append(back)
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            await asyncio.gather(_copy(reader, back), _copy(there, writer))
        writer.close()


@contextlib.contextmanager
def only_way_out(hosts: Mapping[str, tuple[str, int]]) -> Iterator[Inside]:
    inside, began = Inside(hosts), threading.Event()
    thread = threading.Thread(target=lambda: asyncio.run(inside.serve(began)))
    thread.start()
    began.wait()
    try:
        yield inside
    finally:
        inside.stop()
        thread.join()
        os.close(inside.namespace)


def without_proxies() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while block := await reader.read(1 << 16):
        writer.write(block)
        await writer.drain()
    writer.close()
