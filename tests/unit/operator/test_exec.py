"""Commands in pods, through the API server."""

import json
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import WSMsgType, web
from unit.operator.kubeconfig_files import written
from unit.operator.tls_server import PEM, pair, proxy_to, serving

from umbel_operator import kube
from umbel_operator.kube import connection
from umbel_operator.kube.exec import read

FAILED = {"status": "Failure", "message": "command terminated with exit code 1"}


async def answer(request: web.Request) -> web.StreamResponse:
    """Runs `cat`, which knows one file, for a caller with the right token. `sleep` lasts for three pings."""
    if request.headers.get("Authorization") != "Bearer right":
        return web.json_response({"reason": "Forbidden"}, status=403)
    socket = web.WebSocketResponse(protocols=("v4.channel.k8s.io",), autoping=False)
    await socket.prepare(request)
    assert request.query["container"] == "reader"
    if request.query["command"] == "sleep":
        assert [(await socket.receive(timeout=60)).type for _ in range(3)] == 3 * [WSMsgType.PING]
        await socket.send_bytes(b"\x03" + json.dumps({"status": "Success"}).encode())
    elif request.query.getall("command") == ["cat", "/model/a b"]:
        for block in (
            b"\x01",
            b"\x01\xff\x00 no text",
            b"\x01\n",
            b"\x03" + json.dumps({"status": "Success"}).encode(),
        ):
            await socket.send_bytes(block)
    else:
        await socket.send_bytes(b"\x02no such file\n")
        await socket.send_bytes(b"\x03" + json.dumps(FAILED).encode())
    await socket.close()
    return socket


@asynccontextmanager
async def reaching(folder: Path, token: str = "right") -> AsyncIterator[kube.Kube]:
    """Yields a client of an API server that only a proxy can reach, and whose certificate has another name."""
    key, authority = pair("authority")
    trusted = b64encode(authority.public_bytes(PEM)).decode()
    async with serving(folder, "api.internal", authority, key, answer) as url, proxy_to(url) as (proxy, asked):
        more = {"certificate-authority-data": trusted, "tls-server-name": "api.internal", "proxy-url": proxy}
        api = kube.Kube.from_kubeconfig(written(folder / "c", {"token": token}, context="hub", **more))
        try:
            yield api
        finally:
            await api.close()
        assert asked == ["hub.example.org:443"]


async def test_the_output_is_read_through_the_proxy_of_the_kubeconfig(tmp_path: Path) -> None:
    async with reaching(tmp_path) as api:
        blocks = [block async for block in read(api, "default", "umbel-model", "reader", ["cat", "/model/a b"])]
    assert blocks == [b"\xff\x00 no text", b"\n"]


async def test_a_silent_command_sends_pings_and_needs_no_pongs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "PING_SECONDS", 0.01)
    async with reaching(tmp_path) as api:
        assert [block async for block in read(api, "default", "umbel-model", "reader", ["sleep"])] == []


async def test_a_command_that_fails_says_why(tmp_path: Path) -> None:
    async with reaching(tmp_path) as api:
        with pytest.raises(kube.ApiError, match=r"^500 CommandFailed: no such file$"):
            _ = [block async for block in read(api, "default", "umbel-model", "reader", ["cat", "/model/b"])]


async def test_a_refused_command_names_the_pod(tmp_path: Path) -> None:
    async with reaching(tmp_path, "wrong") as api:
        with pytest.raises(kube.ApiError, match="403 Refused: exec into pod umbel-model"):
            _ = [block async for block in read(api, "default", "umbel-model", "reader", ["cat"])]
