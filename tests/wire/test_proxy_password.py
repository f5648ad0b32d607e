"""No error and no log has a proxy's password, whatever the proxy answers. The proxy is a mock that opens no tunnel."""

import asyncio
import base64
import contextlib
import traceback
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import pytest

from umbel.wire import pki, proxies, refused_passwords
from umbel.wire import umbel_pb2 as pb
from umbel.wire.registry import transport_for
from umbel.wire.transport import TransportError
from umbel_operator.agent.decisions.joining import JoinError
from umbel_operator.agent.join import client as join
from umbel_operator.kube import connection
from umbel_operator.kube.kubeconfig import Access, usual_proxy

PASSWORD = "madeUp123"
ENCODED = base64.b64encode(f"user:{PASSWORD}".encode()).decode()
HUB = "hub.test:8443"  # only the proxy hears this name
ANSWERS = [b"HTTP/1.1 503 Unavailable\r\n\r\n", b"HTTP/1.1 407 Who\r\n\r\n", b"no HTTP\r\n\r\n", b""]


@pytest.fixture(autouse=True)
def no_earlier_refusals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(refused_passwords, "_refused_at", {})


async def call(caller: str, folder: Path) -> None:
    silo = pki.Authority.create(folder / "ca").issue(folder / "silo", pki.silo_id("umbel.local", "a"))
    if caller == "join":
        hub = SimpleNamespace(url=f"https://{HUB}", authorities=silo.authorities.read_text(), certificate="")
        hub.entrance = lambda: None
        await join.renew(hub, 0.0)
    elif caller == "kubernetes":
        reach = Access(f"https://{HUB}", proxy=usual_proxy(f"https://{HUB}"))
        async with aiohttp.ClientSession(**connection._session_options(reach)) as session:
            await session.get(reach.server)
    else:
        dialled = await transport_for(f"{caller}://").connect(f"{caller}://{HUB}", silo, "hub.test")
        try:
            await dialled.put_evaluation(pb.Evaluation())
        finally:
            await dialled.close()


@pytest.mark.parametrize("answer", ANSWERS)
@pytest.mark.parametrize("caller", ["https", "grpcs", "join", "kubernetes"])
async def test_only_the_proxy_gets_the_password(
    caller: str, answer: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    heard = []

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            heard.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(answer)

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as proxy:
        monkeypatch.setenv(proxies.NAMES[0], f"http://user:{PASSWORD}@127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "localhost")
        with pytest.raises((TransportError, JoinError, aiohttp.ClientError)) as raised:
            await call(caller, tmp_path)
        if b"407" in answer:
            with pytest.raises(raised.type, match="retried only every 5 minutes"):
                await call(caller, tmp_path)
            assert len(heard) == 1, "a refused password is not sent again"
    assert ENCODED.encode() in heard[0]
    shown = "".join([repr(raised.value), *traceback.format_exception(raised.value), *capfd.readouterr()])
    assert PASSWORD not in shown
    assert ENCODED not in shown


@pytest.mark.parametrize(
    "url", ["http://u:{}/x@p:1", "http://u:1#{}@p:1", "u:{}?@p", "http://u:[{}@p", "http://u:{}@p:x", "u:{}://@p"]
)
def test_an_invalid_url_is_not_quoted(url: str) -> None:
    with pytest.raises(proxies.ProxyError, match=r"^HTTPS_PROXY: .*%2F") as raised:
        proxies.proxy_for("hub.test", 443, {"HTTPS_PROXY": url.format(PASSWORD)})
    assert PASSWORD not in "".join(traceback.format_exception(raised.value))
