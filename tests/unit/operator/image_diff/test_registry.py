"""The registry client's logins, certificates, proxies and errors.

The servers and credential helpers are mocks on loopback. tests/images/test_diff.py uses a real registry.
"""

import asyncio
import base64
import contextlib
import json
import os
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from aiohttp.typedefs import Handler
from hand_made_images import digest_of
from umbel_cluster.ports import free_port
from unit.operator import tls_server

from umbel.errors import CliError
from umbel_operator.agent.storage.membership import FileStore
from umbel_operator.image_diff.reference import ImageReference
from umbel_operator.image_diff.registry import Repository

BLOB = b"layer"
VALID = base64.b64encode(b"ada:secret").decode()
STALE = {"HOST": {"auth": base64.b64encode(b"ada:stale").decode()}}
HELPERS = {
    "good": """echo '{"Username": "ada", "Secret": "secret"}'""",
    "token": """echo '{"Username": "<token>", "Secret": "refresh"}'""",
    "empty": "echo credentials not found in native keychain; exit 1",
    "locked": "echo the keyring is locked >&2; exit 1",
    "garbled": "echo secret",
}


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    proxy_variables = [name for name in os.environ if name.lower().endswith("_proxy")]
    for name in ("REGISTRY_AUTH_FILE", "XDG_CONFIG_HOME", "SSL_CERT_FILE", *proxy_variables):
        monkeypatch.delenv(name, raising=False)
    for name in ("HOME", "XDG_RUNTIME_DIR", "DOCKER_CONFIG", "PATH"):
        monkeypatch.setenv(name, str(tmp_path))
    for name, script in HELPERS.items():
        (tmp_path / f"docker-credential-{name}").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / f"docker-credential-{name}").chmod(0o755)
    (tmp_path / ".netrc").write_text("default login other password other\n")


@contextlib.asynccontextmanager
async def serving(handler: Handler) -> AsyncIterator[str]:
    async with RawTestServer(handler) as server:
        yield f"127.0.0.1:{server.port}"


async def download(host: str, config: dict | None = None, *, plain_http: bool = True) -> bytes:
    """Downloads the blob with this Docker configuration, in which HOST stands for the registry."""

    def run() -> bytes:
        (Path.home() / "config.json").write_text(json.dumps(config or {}).replace("HOST", host))
        image = ImageReference.parse(f"{host}/fl/study")
        with contextlib.closing(
            Repository(image, FileStore(Path.home()).proxy_notes(), plain_http=plain_http)
        ) as repository:
            return b"".join(repository.blob(digest_of(BLOB), len(BLOB)))

    return await asyncio.to_thread(run)


def registry(*, blob_url: str = "", public: bool = False) -> Handler:
    async def handle(request: web.Request) -> web.Response:
        authorization = request.headers.get("Authorization")
        if request.path == "/token":
            fields = {**request.query, **await request.post()}
            assert (fields["scope"], fields["service"]) == ("repository:fl/study:pull", "test")
            if public or authorization == f"Basic {VALID}" or fields.get("refresh_token") == "refresh":
                return web.json_response({"access_token": "granted"})
        if authorization != "Bearer granted":
            challenge = f'Bearer realm="{request.url.origin()}/token",service="test"'
            return web.Response(status=401, headers={"WWW-Authenticate": challenge})
        return web.Response(status=307, headers={"Location": blob_url}) if blob_url else web.Response(body=BLOB)

    return handle


@pytest.mark.parametrize(
    "config",
    [
        {"auths": {"https://HOST/v1/": {"auth": VALID}}},
        {"auths": {**STALE, "HOST/fl": {"auth": VALID}}},
        {"auths": {"HOST": {"username": "ada", "password": "secret"}}},
        {"auths": {"HOST": {"identitytoken": "refresh"}}},
        {"auths": {"HOST": {"registrytoken": "granted"}}},
        {"credsStore": "good"},
        {"credsStore": "token"},
        {"credsStore": "good", "auths": STALE},
        {"credsStore": "locked", "auths": {"HOST": {"auth": VALID}}},
        {"credHelpers": {"HOST": "good"}, "credsStore": "locked", "auths": STALE},
    ],
)
async def test_a_login_of_the_engines_is_accepted(config: dict) -> None:
    async with serving(registry()) as host:
        assert await download(host, config) == BLOB


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ({"credsStore": "locked"}, "^docker-credential-locked: .*the keyring is locked"),
        ({"credsStore": "missing"}, "^docker-credential-missing: .*not on the PATH"),
        ({"credHelpers": {"HOST": "garbled"}}, "^docker-credential-garbled: .*not JSON"),
        ({"credsStore": "empty"}, "requires a login"),
        ({"auths": {"HOST/other": {"auth": VALID}}}, "requires a login"),
        ({"auths": STALE}, "rejected your login"),
        ({"auths": STALE}, r"your login from /\S+/config.json; .*`docker login 127.0.0.1:\d+`"),
        ({"auths": 3}, "config.json: .*cannot be read"),
    ],
)
async def test_a_failed_login_names_its_cause(config: dict, message: str) -> None:
    async with serving(registry()) as host:
        with pytest.raises(CliError, match=message):
            await download(host, config)


async def test_a_refused_login_names_the_file_that_hides_dockers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REGISTRY_AUTH_FILE", str(tmp_path / "podman.json"))
    async with serving(registry()) as host:
        (tmp_path / "podman.json").write_text(json.dumps({"auths": STALE}).replace("HOST", host))
        with pytest.raises(CliError, match=r"rejected your login from /\S+/podman.json;"):
            await download(host, {"auths": {"HOST": {"auth": VALID}}})


async def test_a_public_image_needs_no_working_helper() -> None:
    async with serving(registry(public=True)) as host:
        assert await download(host, {"credsStore": "locked"}) == BLOB


async def test_a_blob_store_gets_its_exact_url_and_no_login() -> None:
    path = "/a%3Ab?signature=c%2Fd%3D"

    async def store(request: web.Request) -> web.Response:
        assert (request.raw_path, request.headers.get("Authorization")) == (path, None)
        return web.Response(body=BLOB)

    async with serving(store) as other, serving(registry(blob_url=f"http://{other}{path}")) as host:
        assert await download(host, {"credsStore": "good"}) == BLOB


@pytest.mark.parametrize("status", [401, 403, 503])
async def test_a_blocked_blob_store_is_named(status: int) -> None:
    async def store(_: web.Request) -> web.Response:
        return web.Response(status=status)

    async with serving(store) as other, serving(registry(blob_url=f"http://{other}/", public=True)) as host:
        with pytest.raises(CliError, match=f"^{other} .*blob store returned HTTP status {status}"):
            await download(host)


async def test_an_unreachable_blob_store_is_named_without_its_signature() -> None:
    other = f"127.0.0.1:{free_port()}"
    async with serving(registry(blob_url=f"http://{other}/?signature=a", public=True)) as host:
        with pytest.raises(CliError, match=rf"^{other} \(to which {host} refers\).*is unreachable") as raised:
            await download(host)
    assert "signature" not in str(raised.value)


@pytest.mark.parametrize("location", ["ftp://127.0.0.1:{port}/blob", "file:///blob"])
async def test_only_redirects_to_http_are_followed(location: str) -> None:
    async with serving(registry(blob_url=location.format(port=free_port()), public=True)) as host:
        with pytest.raises(CliError, match=f"^{host}: refers to an invalid URL"):
            await download(host)


async def test_an_interrupted_download_is_named() -> None:
    async def interrupted(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Length": str(len(BLOB))})
        response.force_close()
        await response.prepare(request)
        return response

    async with serving(interrupted) as host:
        with pytest.raises(CliError, match="the download was interrupted"):
            await download(host)


async def test_a_registry_without_tls_names_the_option() -> None:
    async with serving(registry()) as host:
        with pytest.raises(CliError, match="--plain-http"):
            await download(host, plain_http=False)


@pytest.mark.parametrize("variable", ["HTTPS_PROXY", "HTTP_PROXY"])
async def test_a_rejected_proxy_password_is_sent_once(variable: str, monkeypatch: pytest.MonkeyPatch) -> None:
    requests = []

    async def reject(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append((await reader.readuntil(b"\r\n\r\n")).decode())
        writer.write(b"HTTP/1.1 407 No\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(reject, "127.0.0.1", 0) as proxy:
        monkeypatch.setenv(variable, f"http://ada:secret@127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        for _ in range(2):
            with pytest.raises(CliError, match="rejected the user name or password"):
                await download("registry.test", plain_http=variable == "HTTP_PROXY")
    assert [VALID in request for request in requests] == [True]


@pytest.mark.parametrize("without_root", [False, True])
async def test_a_private_ca_without_key_identifiers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, without_root: bool
) -> None:
    create_default_context = ssl.create_default_context

    def as_in_python_3_13(*arguments, **options) -> ssl.SSLContext:
        context = create_default_context(*arguments, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", as_in_python_3_13)
    key, authority = tls_server.pair("authority")
    async with (
        tls_server.serving(tmp_path, "registry.test", authority, key, registry(public=True)) as url,
        tls_server.proxy_to(url) as (proxy, _),
    ):
        monkeypatch.setenv("HTTPS_PROXY", proxy)
        with pytest.raises(CliError, match="its certificate is not trusted"):
            await download("registry.test", plain_http=False)
        trusted = tmp_path / ".config/containers/certs.d/registry.test/ca.crt"
        trusted.parent.mkdir(parents=True)
        trusted.write_bytes(
            (tmp_path / "server.pem").read_bytes() if without_root else authority.public_bytes(tls_server.PEM)
        )
        assert await download("registry.test", plain_http=False) == BLOB
