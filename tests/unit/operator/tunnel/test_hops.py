"""The connection from a silo to the entrance: it passes a proxy that inspects TLS, and a failure names its hop."""

import asyncio
import dataclasses
import socket
import time
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from commands import umbel
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from tunnels import HOST, InspectingProxy, server_context
from umbel_cluster.ports import free_port
from unit.operator.tunnel.entrance import AUTHORITY, Hub, serving

from umbel.wire import pki, proxies
from umbel_operator.agent.decisions import joining as decisions
from umbel_operator.agent.join import client
from umbel_operator.agent.maintenance import check
from umbel_operator.agent.outlet import own_calls
from umbel_operator.api import joining
from umbel_operator.tunnel.dial import Entrance

BUNDLE = joining.Bundle("a", f"wss://{HOST}", "umbel.local", AUTHORITY.bundle.decode(), "token", "2030-01-01")


@pytest.fixture(autouse=True)
def no_proxy_of_this_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in (*proxies.NAMES, "no_proxy", "ssl_cert_file"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


@pytest.fixture
async def behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[InspectingProxy]:
    async with InspectingProxy(tmp_path, 0).serving() as proxy:
        for name, value in proxy.environment.items():
            monkeypatch.setenv(name, value)
        yield proxy


def silo_of(hub: Hub, proxy: InspectingProxy) -> Entrance:
    proxy.port = hub.port
    return dataclasses.replace(hub.admit("a"), url=BUNDLE.url)


async def steps(entrance: Entrance) -> tuple[list[str], str]:
    """Returns the steps that were tried, and the fault of the last. The others have none."""
    looks = await check.connection(entrance)
    assert [fault for _, fault in looks[:-1]] == [""] * (len(looks) - 1)
    return [step for step, _ in looks], looks[-1][1]


async def test_through_a_proxy(behind: InspectingProxy) -> None:
    async with serving() as hub:
        assert await steps(silo_of(hub, behind)) == (["proxy", "outer TLS", "WebSocket", "identity", "clock"], "")
        assert b"GET /v1/tunnel" in behind.seen, "it has read what is inside the outer TLS"


async def test_directly_with_the_hubs_own_certificate(tmp_path: Path) -> None:
    async with serving(context=server_context(AUTHORITY, "localhost", tmp_path)) as hub:
        assert await steps(hub.stranger) == (["name", "connection", "outer TLS", "WebSocket", "clock"], "")


@pytest.mark.parametrize(
    ("variable", "value", "hop", "words"),
    [
        ("https_proxy", "http://{}", "proxy", "requires a password"),
        (
            "https_proxy",
            "http://silo:s3cret-of-last-year@{}",
            "proxy",
            "rejected the user name or password in https_proxy",
        ),
        ("https_proxy", "http://silo:s3cret@127.0.0.1:{closed}", "proxy", "(Connection refused); check https_proxy"),
        ("https_proxy", "socks5://silo:s3cret@{}", "proxy", "does not support socks5"),
        ("https_proxy", "http://silo:s3cret%E2%82%AC@{}", "proxy", "a character outside Latin-1"),
        ("https_proxy", "http://si%3Alo:s3cret@{}", "proxy", "a colon in its name"),
        ("SSL_CERT_FILE", "", "outer TLS", "an unknown CA has signed the certificate of hub.example.org"),
        ("SSL_CERT_FILE", __file__, "outer TLS", "has no certificates"),
    ],
    ids=["no password", "wrong password", "no proxy", "socks", "euro sign", "colon", "unknown CA", "no PEM"],
)
async def test_a_wrong_setting(
    behind: InspectingProxy, monkeypatch: pytest.MonkeyPatch, variable: str, value: str, hop: str, words: str
) -> None:
    monkeypatch.setenv(variable, value.format(behind.address, closed=free_port()))
    async with serving() as hub:
        tried, fault = await steps(silo_of(hub, behind))
    assert tried[-1] == hop
    assert words in fault
    assert "s3cret" not in fault


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        (b"Upgrade: websocket", b"X: y", "forward WebSockets"),
        (b"/v1/tunnel", b"/other", "status 404 and is not an Umbel entrance"),
    ],
    ids=["no WebSockets", "another site"],
)
async def test_an_ingress_that_changes_the_request(behind: InspectingProxy, old: bytes, new: bytes, words: str) -> None:
    behind.edit = lambda data: data.replace(old, new)
    async with serving() as hub:
        tried, fault = await steps(silo_of(hub, behind))
    assert tried == ["proxy", "outer TLS", "WebSocket"]
    assert words in fault


async def test_a_proxy_that_answers_a_wrong_password_with_401(
    behind: InspectingProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    behind.wrong_password = 401
    monkeypatch.setenv("https_proxy", f"http://silo:wrong@{behind.address}")
    tried, fault = await steps(Entrance(BUNDLE.url, BUNDLE.authorities))
    assert tried == ["proxy"]
    assert "rejected the user name or password" in fault


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
@pytest.mark.parametrize(
    ("location", "named"),
    [("http://{}/v1/tunnel?s3cret", "{}"), ("/login?s3cret", "another page"), ("http://me:s3cret@{}/", "another page")],
    ids=["another host", "the same host", "a password"],
)
async def test_no_redirect_is_followed(status: int, location: str, named: str) -> None:
    asked = []

    async def redirect(request: web.BaseRequest) -> web.Response:
        asked.append(request.path)
        return web.Response(status=status, headers={"Location": location.format(other)})

    async with serving() as hub, RawTestServer(redirect) as ingress:
        other = f"127.0.0.1:{hub.port}"
        tried, fault = await steps(Entrance(f"ws://127.0.0.1:{ingress.port}", BUNDLE.authorities))
        assert (asked, hub.count("requests_total", outcome="Opened")) == (["/v1/tunnel"], 0)
    assert tried[-1] == "WebSocket"
    assert f"redirected to {named.format(other)} (status {status})" in fault
    assert "s3cret" not in fault


async def test_an_ingress_that_serves_its_default_certificate(tmp_path: Path) -> None:
    async with serving(context=server_context(pki.Authority.generate(), "default.test", tmp_path)) as hub:
        tried, fault = await steps(hub.stranger)
    assert tried[-1] == "outer TLS"
    assert "a private CA" in fault
    assert "the hub's ingress serves a different certificate" in fault


async def test_a_replaced_ca_file_is_read_again(behind: InspectingProxy) -> None:
    right = behind.ca_file.read_bytes()
    behind.ca_file.write_bytes(pki.Authority.generate().bundle + b"\n" * 16)  # of another size
    async with serving() as hub:
        silo = silo_of(hub, behind)
        assert "an unknown CA" in (await steps(silo))[1]
        behind.ca_file.write_bytes(right)
        assert (await steps(silo))[1] == ""


async def test_a_ca_that_may_not_sign_the_host_is_not_called_unknown(tmp_path: Path) -> None:
    key, usual = AUTHORITY.key, AUTHORITY.certificate
    builder = x509.CertificateBuilder(
        usual.issuer, usual.subject, key.public_key(), 1, usual.not_valid_before_utc, usual.not_valid_after_utc
    )
    for extension in (
        *(each.value for each in usual.extensions),
        x509.NameConstraints([x509.DNSName("internal")], None),
    ):
        builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
    constrained = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    async with serving(context=server_context(AUTHORITY, "localhost", tmp_path)) as hub:
        tried, fault = await steps(Entrance(hub.url, constrained.decode()))
    assert tried[-1] == "outer TLS"
    assert "is invalid (permitted subtree violation); the hub needs a new certificate" in fault


async def test_a_host_that_the_proxy_does_not_allow(behind: InspectingProxy) -> None:
    fault = (
        f"{behind.address} did not connect to other.example.org:443 (status 403); configure the proxy to allow the "
        "connection"
    )
    assert await steps(Entrance("wss://other.example.org", BUNDLE.authorities)) == (["proxy"], fault)


async def test_a_wrong_url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def tried(port: int) -> str:
        found, fault = await steps(Entrance(f"wss://localhost:{port}", BUNDLE.authorities))
        return f"{found[-1]}: {fault}"

    def unknown(*_: object, **__: object) -> None:  # a test asks no name server
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    assert (await tried(free_port())).startswith("connection: localhost:")
    async with serving() as plain, serving(context=server_context(AUTHORITY, HOST, tmp_path)) as other:
        assert "outer TLS: localhost:" in await tried(plain.port)
        assert "outer TLS: the certificate is not for localhost" in await tried(other.port)
        monkeypatch.setattr(socket, "getaddrinfo", unknown)
        assert "name: localhost was not found in DNS" in await tried(other.port)


async def test_a_removed_silo_and_a_wrong_clock(behind: InspectingProxy, monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving() as hub:
        silo = silo_of(hub, behind)
        monkeypatch.setattr(check, "time", SimpleNamespace(time=lambda: time.time() + 3600))
        tried, fault = await steps(silo)
        assert (tried[-1], fault[:28]) == ("clock", "this machine's clock is fast")
        hub.tell("Silo", "a", "a", gone=True)
        tried, fault = await steps(silo)
        assert (tried[-1], fault.partition(";")[0]) == ("identity", "no silo with this key is registered at the hub")


async def test_joining_names_the_hop_too(behind: InspectingProxy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", behind.address)
    with pytest.raises(decisions.JoinError, match=r"fails at the step 'proxy': \S+ requires a password") as caught:
        await client.join(decisions.decide(None, BUNDLE, None), "token", time.time())
    assert caught.value.temporary


async def test_the_agents_own_proxy_serves_nobody_else() -> None:
    async with serving() as hub, own_calls.proxy_to("api", lambda: hub.admit("a")) as url:
        async with aiohttp.ClientSession() as session:
            with pytest.raises(aiohttp.ClientHttpProxyError, match="407"):
                await session.get(f"https://{HOST}", proxy="http://agent:guess@" + url.rpartition("@")[2])
        assert hub.count("requests_total", outcome="Opened") == 0


async def test_the_command_tries_an_invitation(behind: InspectingProxy, tmp_path: Path) -> None:
    (path := tmp_path / "bundle").write_text(BUNDLE.text())
    async with serving() as hub:
        behind.port = hub.port
        said = await asyncio.to_thread(umbel, "agent", "check", "--join", path, "--state-dir", tmp_path)
    assert said.startswith("proxy: good\nouter TLS: good\nWebSocket: good\nclock: good\n")
    assert said.splitlines()[-1].startswith("the invitation itself was not checked")


@pytest.mark.parametrize(
    "url",
    [
        "wss://",
        "wss://10.0.0.256",
        "wss://10.1",
        "wss://::1",
        "wss://[10.0.0.1]",
        "wss://[1::2::3]",
        "wss://hub/path",
        "wss://me@hub",
        "wss://hub:0",
        "ws://hub",
    ],
)
def test_an_invitation_with_another_url_is_refused(url: str, tmp_path: Path) -> None:
    (path := tmp_path / "bundle").write_text(dataclasses.replace(BUNDLE, url=url).text())
    with pytest.raises(joining.BundleError, match="url: "):
        joining.read_bundle(path)


def test_a_silo_that_has_joined_may_move_to_the_entrance() -> None:
    direct = dataclasses.replace(BUNDLE, url="https://join.example.org:8444", token="earlier")
    kept = decisions.decide(None, direct, None).given("certificate", direct.authorities, "kubeconfig")
    assert kept.entrance() is None
    assert decisions.may_replace(kept, BUNDLE)
    other_hub = dataclasses.replace(BUNDLE, authorities=pki.Authority.generate().bundle.decode())
    assert not decisions.may_replace(kept, other_hub)
