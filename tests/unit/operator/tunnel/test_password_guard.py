"""How often a silo sends a refused password. The proxy is a mock, and each guard stands for one process."""

import asyncio
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from tunnels import InspectingProxy
from unit.operator.api_fake import Api
from unit.operator.tunnel.entrance import AUTHORITY, serving

from umbel_operator.agent.maintenance import check
from umbel_operator.agent.storage.proxy_notes import NoteFiles, NoteSecret
from umbel_operator.tunnel import password_guard
from umbel_operator.tunnel.dial import Entrance
from umbel_operator.tunnel.password_guard import SharedNotes

ENTRANCE = Entrance("wss://hub.example.org", AUTHORITY.bundle.decode())  # only the proxy hears this name


@dataclass
class Proxy:
    address: str = ""
    status: int = 407
    offers: list[str] = field(default_factory=lambda: ["NTLM", 'Basic realm="hospital"'])
    asked: int = 0

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        self.asked += 1
        offers = "".join(f"Proxy-Authenticate: {offer}\r\n" for offer in self.offers)
        writer.write(f"HTTP/1.1 {self.status} No\r\n{offers}\r\n".encode())
        writer.close()


@pytest.fixture
async def proxy(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Proxy]:
    made = Proxy()
    async with await asyncio.start_server(made.answer, "127.0.0.1", 0) as server:
        made.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        monkeypatch.setenv("grpc_proxy", f"http://silo:old@{made.address}")
        monkeypatch.setenv("no_proxy", "-")
        yield made


@pytest.fixture(params=["machine", "cluster"])
def notes(request: pytest.FixtureRequest, tmp_path: Path) -> SharedNotes:
    if request.param == "machine":
        return NoteFiles(tmp_path)
    api = Api()
    api.put("Secret", "access-proxy", "umbel")
    return NoteSecret(api, "umbel", "access")


async def process(notes: SharedNotes, *, of_agent: bool = True) -> str:
    """Opens ten tunnels at once, and returns the last one's fault."""
    password_guard.install(notes, of_agent=of_agent)
    looks = await asyncio.gather(*(check.connection(ENTRANCE) for _ in range(10)))
    return looks[-1][-1][1]


async def test_all_processes_together_try_once_in_five_minutes(
    proxy: Proxy, notes: SharedNotes, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = 1_000_000_000  # 01:46:40 UTC
    monkeypatch.setattr(time, "time", lambda: now)
    said = await process(notes)
    assert (
        "password in grpc_proxy; to avoid locking the account, the login is retried only every 5 minutes, next after "
        "01:51:40" in said
    )
    now += 299
    assert (await process(notes), proxy.asked) == (said, 1)
    now += 1
    await asyncio.gather(process(notes), process(notes))
    assert proxy.asked == 2
    now += 300
    proxy.status = 503  # says nothing about the password, so one of the ten goes at a time
    await process(notes)
    await process(notes)
    assert (proxy.asked, await password_guard.refusal_of_agent(notes)) == (4, None)


async def test_a_typo_in_a_command_does_not_stop_the_agent(
    proxy: Proxy, notes: SharedNotes, monkeypatch: pytest.MonkeyPatch
) -> None:
    await process(notes, of_agent=False)
    assert await password_guard.refusal_of_agent(notes) is None
    monkeypatch.setenv("grpc_proxy", f"http://silo:other@{proxy.address}")
    await process(notes)
    assert proxy.asked == 2
    assert await password_guard.refusal_of_agent(notes) is not None


async def test_without_notes_a_process_still_waits(proxy: Proxy) -> None:
    await process(NoteSecret(Api(), "umbel", "absent"))
    assert proxy.asked == 1


async def test_a_proxy_without_basic_authentication(proxy: Proxy, tmp_path: Path) -> None:
    proxy.offers = ["Negotiate", "NTLM"]
    assert "offers only Negotiate and NTLM, which Umbel does not support" in await process(NoteFiles(tmp_path))


async def test_once_the_password_is_accepted_all_tunnels_open(
    notes: SharedNotes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving() as hub, InspectingProxy(tmp_path, hub.port).serving() as proxy:
        for name, value in proxy.environment.items():
            monkeypatch.setenv(name, value)
        await notes.write(password_guard._fingerprint(proxy.environment["https_proxy"]), "1")  # refused long ago
        assert [await process(notes), await process(notes)] == ["", ""]
        assert hub.count("requests_total", outcome="Opened") == 20
