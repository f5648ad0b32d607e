"""The outlet of a silo whose compute nodes have no route out: which connections it accepts, and how much it buffers."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest
from unit.operator.agent.bench import Queue
from unit.operator.agent.silo import site_file
from unit.operator.agent.tls_hello import HELLO, NAME

from umbel.wire import pki
from umbel_operator.agent.decisions.routes import RouteAddress, Routes, address, through_outlet
from umbel_operator.agent.outlet import forwarding, outlet_process
from umbel_operator.agent.outlet.machine import routes
from umbel_operator.agent.settings.outlet import OutletSettings as Wanted
from umbel_operator.agent.settings.site import SiteError
from umbel_operator.agent.storage.directory import StateDirectory
from umbel_operator.agent.values.federatedclient import ServerAddress

LOCAL = "127.0.0.1"
PATIENCE = 20.0


# ---- who may reach whom


def test_a_route_exists_as_long_as_its_client(tmp_path: Path) -> None:
    queue = Queue(tmp_path)
    assert routes(queue.folders.values()) == {}
    queue.begin()
    assert routes(queue.folders.values()) == {NAME: RouteAddress("10.96.3.4", 8443)}
    queue.gone = True
    queue.settle()
    assert routes(queue.folders.values()) == {}


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("grpcs://10.1.2.3:30443", RouteAddress("10.1.2.3", 30443)),
        ("grpcs://hub.example.org", RouteAddress("hub.example.org", 8443)),
        ("https://hub.example.org", RouteAddress("hub.example.org", 443)),
        ("grpc://hub.example.org", None),
        ("grpcs://:8443", None),
        ("grpcs://hub.example.org:99999", None),
    ],
)
def test_the_address_of_a_server(url: str, expected: RouteAddress | None) -> None:
    assert address(ServerAddress(url, NAME)) == expected


def test_a_client_dials_the_outlet_and_expects_its_server() -> None:
    assert through_outlet(ServerAddress("grpcs://203.0.113.9:30443", NAME), "10.0.0.1:41000") == ServerAddress(
        "grpcs://10.0.0.1:41000", NAME
    )


@pytest.mark.parametrize(
    ("wanted", "words"),
    [
        ({"listen": "10.0.0.1"}, "is not HOST:PORT"),
        ({"listen": "10.0.0.1:70000"}, "is not HOST:PORT"),
        ({"listen": "::1:0"}, "is not HOST:PORT"),
        ({"listen": "[::1]"}, "is not HOST:PORT"),
        ({"listen": "[fd00::1::]:0"}, "is not HOST:PORT"),
        ({"listen": "10.0.0.1:0", "connections": 0}, "slurm.relay.connections"),
        ({"listen": "10.0.0.1:0", "open": True}, "slurm.relay"),
    ],
)
def test_the_site_file(wanted: dict[str, object], words: str) -> None:
    with pytest.raises(SiteError) as caught:
        site_file(slurm={"python": "/p", "relay": wanted})
    assert words in str(caught.value)
    assert "slurm.relay" in str(caught.value)


# ---- bytes


class Capitals:
    """A TLS server that answers with the received text in capitals."""

    def __init__(self, folder: Path) -> None:
        authority = pki.Authority.create(folder / "ca")
        authority.issue(folder / "tls", pki.server_id("umbel.local", "default", "digits"), [NAME])
        self.server_side = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        self.server_side.load_cert_chain(folder / "tls/tls.crt", folder / "tls/tls.key")
        self.client_side = ssl.create_default_context(cafile=str(folder / "tls/ca.crt"))
        self._writers: list[asyncio.StreamWriter] = []

    async def start(self) -> RouteAddress:
        self._listening = await asyncio.start_server(self.answer, LOCAL, 0, ssl=self.server_side)
        return RouteAddress(LOCAL, self._listening.sockets[0].getsockname()[1])

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writers.append(writer)
        with contextlib.suppress(OSError, ssl.SSLError):
            while line := await reader.readline():
                writer.write(line.upper())
                await writer.drain()
        writer.close()

    async def dial(
        self, port: int, name: str = NAME, host: str = LOCAL
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        streams = await asyncio.open_connection(host, port, ssl=self.client_side, server_hostname=name)
        self._writers.append(streams[1])
        return streams

    async def plainly(self, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        streams = await asyncio.open_connection(LOCAL, port)
        self._writers.append(streams[1])
        return streams

    async def close(self) -> None:
        self._listening.close()
        for writer in self._writers:
            writer.transport.abort()
            with contextlib.suppress(OSError, ssl.SSLError):
                await writer.wait_closed()


class OutletSetup:
    def __init__(self, server: Capitals, table: Routes, through: forwarding.OutletServer, port: int) -> None:
        self.server, self.table, self.outlet, self.port = server, table, through, port

    async def says(self, streams: tuple[asyncio.StreamReader, asyncio.StreamWriter], line: bytes) -> bytes:
        streams[1].write(line)
        async with asyncio.timeout(PATIENCE):
            return await streams[0].readline()


@contextlib.asynccontextmanager
async def outlet_setup(folder: Path, limit: int = 8) -> AsyncIterator[OutletSetup]:
    server, table = Capitals(folder), Routes()
    table[NAME] = await server.start()

    async def look() -> Routes:
        return dict(table)

    through = forwarding.OutletServer(look, limit)
    port = await through.start(LOCAL, 0)
    try:
        yield OutletSetup(server, table, through, port)
    finally:
        await through.close()
        await server.close()


async def test_tls_is_between_client_and_server(tmp_path: Path) -> None:
    """The client checks the server's certificate; the outlet has none."""
    async with outlet_setup(tmp_path) as made:
        streams = await made.server.dial(made.port)
        assert await made.says(streams, b"one\n") == b"ONE\n"
        line = b"x" * 50_000 + b"\n"
        for _ in range(5):
            assert await made.says(streams, line) == line.upper()
        streams[1].close()


async def test_no_other_server_is_reached(tmp_path: Path) -> None:
    async with outlet_setup(tmp_path) as made:
        for name in ("other.default.umbel.internal", "localhost"):
            with pytest.raises((OSError, ssl.SSLError)):
                await made.server.dial(made.port, name)
        reader, writer = await made.server.plainly(made.port)
        writer.write(b"CONNECT 10.0.0.1:22 HTTP/1.1\r\n\r\n")
        with contextlib.suppress(ConnectionError):
            assert await asyncio.wait_for(reader.read(), PATIENCE) == b""


async def test_a_connection_ends_with_its_client(tmp_path: Path) -> None:
    async with outlet_setup(tmp_path) as made:
        streams = await made.server.dial(made.port)
        assert await made.says(streams, b"one\n") == b"ONE\n"
        await made.outlet.look()
        assert await made.says(streams, b"two\n") == b"TWO\n"
        del made.table[NAME]
        await made.outlet.look()
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            assert await made.says(streams, b"three\n") == b""
        with pytest.raises((OSError, ssl.SSLError)):
            await made.server.dial(made.port)


async def test_there_are_no_more_connections_than_allowed(tmp_path: Path) -> None:
    async with outlet_setup(tmp_path, limit=2) as made:
        first, second = await made.server.dial(made.port), await made.server.dial(made.port)
        with pytest.raises((OSError, ssl.SSLError)):
            await made.server.dial(made.port)
        assert await made.says(first, b"one\n") == b"ONE\n"
        second[1].close()
        third = await _in_time(lambda: made.server.dial(made.port))
        assert await made.says(third, b"three\n") == b"THREE\n"


async def test_a_silent_connection_is_closed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarding, "HELLO_SECONDS", 0.1)
    async with outlet_setup(tmp_path) as made:
        reader, _ = await made.server.plainly(made.port)
        with contextlib.suppress(ConnectionError):
            assert await asyncio.wait_for(reader.read(), PATIENCE) == b""


async def test_the_outlet_buffers_only_little(tmp_path: Path) -> None:
    """If the server does not read, the client has to wait. Only the connection's buffers hold data."""
    never, done = asyncio.Event(), asyncio.Event()

    async def deaf(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.transport.pause_reading()  # type: ignore[attr-defined]
        await never.wait()
        writer.transport.abort()
        done.set()

    listening = await asyncio.start_server(deaf, LOCAL, 0)
    port = listening.sockets[0].getsockname()[1]
    async with outlet_setup(tmp_path) as made:
        made.table[NAME] = RouteAddress(LOCAL, port)
        await made.outlet.look()
        _reader, writer = await made.server.plainly(made.port)
        writer.write(HELLO)
        taken = await _mebibytes_taken(writer, 200)
        assert taken < 40, "of the kernel's buffers on the way each holds a few MiB"
        writer.transport.abort()
    never.set()
    await done.wait()
    listening.close()


async def _in_time(dial: Callable[[], Awaitable[tuple[asyncio.StreamReader, asyncio.StreamWriter]]]):  # type: ignore[no-untyped-def]
    async with asyncio.timeout(PATIENCE):
        while True:
            with contextlib.suppress(OSError, ssl.SSLError):
                return await dial()
            await asyncio.sleep(0.05)


async def _mebibytes_taken(writer: asyncio.StreamWriter, most: int) -> int:
    """Sends until nothing more is accepted for a second."""
    for taken in range(most):
        writer.write(bytes(1 << 20))
        try:
            async with asyncio.timeout(1.0):
                await writer.drain()
        except TimeoutError:
            return taken
    return most


# ---- the port


@contextlib.asynccontextmanager
async def opened(directory: StateDirectory, **wanted: str) -> AsyncIterator[str]:
    told: list[str] = []
    async with outlet_process.open_outlet(
        Wanted.model_validate({"listen": f"{LOCAL}:0", **wanted}), directory, told.append
    ):
        yield told[0]


async def test_the_outlet_keeps_its_port_unless_it_is_in_use(tmp_path: Path) -> None:
    directory = StateDirectory(tmp_path / "state")
    directory.hold()
    async with opened(directory) as first:
        pass
    async with opened(directory) as second:
        assert second == first
    with socket.create_server((LOCAL, int(first.rpartition(":")[2]))):
        async with opened(directory) as third:
            assert third != first
    async with opened(directory) as fourth:
        assert fourth == third
    async with opened(directory, address="login1.cluster") as fifth:
        assert fifth == f"login1.cluster:{third.rpartition(':')[2]}"
    directory.close()


async def test_the_next_agent_keeps_the_outlet_unless_its_settings_differ(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory, wanted = StateDirectory(tmp_path / "state"), Wanted.model_validate({"listen": f"{LOCAL}:0"})
    directory.hold()
    first, same = (outlet_process.OutletProcess(wanted, directory, entrance=False) for _ in range(2))
    monkeypatch.setenv("NO_PROXY", "another.example.org")
    other = outlet_process.OutletProcess(wanted, directory, entrance=False)
    with contextlib.ExitStack() as stack:
        for leave in (directory.close, first.stop_if_unused, same.stop_if_unused, other.stop_if_unused):
            stack.callback(leave)
        reached = await first.ensure_running()
        assert (await same.ensure_running(), same._child) == (reached, None)
        assert await other.ensure_running() == reached
        assert first._child is not None
        assert first._child.wait(PATIENCE) == 0
        killed = other._child
        assert killed is not None
        assert not outlet_process.is_missing(directory.path)
        killed.kill()
        killed.wait()
        assert outlet_process.is_missing(directory.path)
        assert await other.ensure_running() == reached
        assert other._child is not killed


async def test_client_and_server_by_ipv6(tmp_path: Path) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    async with outlet_setup(tmp_path) as made:
        server = await asyncio.start_server(made.server.answer, "::1", 0, ssl=made.server.server_side)
        port = server.sockets[0].getsockname()[1]
        where = address(ServerAddress(f"grpcs://[::1]:{port}", NAME))
        assert where is not None

        async def look() -> Routes:
            return {NAME: where}

        through = forwarding.OutletServer(look, 1)
        try:
            streams = await made.server.dial(await through.start("::1", 0), host="::1")
            assert await made.says(streams, b"one\n") == b"ONE\n"
        finally:
            await through.close()
            server.close()
    directory = StateDirectory(tmp_path / "state")
    directory.hold()
    async with opened(directory, listen="[::1]:0") as reached:
        assert through_outlet(ServerAddress("grpcs://[fd00::9]:8443", NAME), reached).url == f"grpcs://{reached}"
        assert reached.startswith("[::1]:")
    directory.close()


def test_a_new_server_address_does_not_restart_a_client_of_the_outlet(tmp_path: Path) -> None:
    queue = Queue(tmp_path)
    queue.outlet = "10.0.0.1:41000"
    queue.begin()
    (job,) = queue.active
    queue.become(job.id, "RUNNING", started=queue.now)
    queue.change(server={"url": "grpcs://10.96.9.9:9443", "name": NAME})
    queue.settle()
    assert [active.id for active in queue.active] == [job.id]
    assert routes(queue.folders.values()) == {NAME: RouteAddress("10.96.9.9", 9443)}
    queue.outlet = "10.0.0.1:41001"
    queue.settle()
    assert [active.id for active in queue.active] != [job.id], "an outlet elsewhere is another command line"
