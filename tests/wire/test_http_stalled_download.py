"""A client receives the model intact even if it stops reading for a while."""

import asyncio
from pathlib import Path

import numpy as np
import pytest

from umbel.wire import frames, pki, tls
from umbel.wire.http import model as http_model
from umbel.wire.registry import transport_for
from umbel.wire.transport import Limits

from .http_server import NAME, Server

MODEL = np.random.default_rng(0).integers(0, 256, 64 * 2**20, np.uint8)


async def test_nothing_but_the_model_comes_after_a_pause(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_model, "STALL_SECONDS", 0.5)
    authority = pki.Authority.create(tmp_path / "ca")
    own = authority.issue(tmp_path / "server", pki.server_id("umbel.local", "default", "job"), [NAME])
    silo = authority.issue(tmp_path / "silo", pki.silo_id("umbel.local", "silo-1"))
    server = Server("uid", frames.broadcast(0, MODEL))
    listener = await transport_for("https://").listen(
        "https://127.0.0.1:0", server, own, Limits(1, "umbel.local", 600.0)
    )
    port = int(listener.address.rpartition(":")[2])
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", port, ssl=tls.client_context(silo), server_hostname=NAME
    )
    try:
        writer.write(f"GET /v1/models/uid/0 HTTP/1.1\r\nHost: {NAME}\r\n\r\n".encode())
        await reader.readuntil(b"\r\n\r\n")
        await asyncio.sleep(2)  # the device sleeps
        got = bytearray()
        ended = False
        while len(got) < len(MODEL) and not ended:
            try:
                async with asyncio.timeout(5):
                    piece = await reader.read(2**20)
            except TimeoutError:
                break
            ended = not piece
            got += piece
    finally:
        writer.close()
        await listener.stop(0)
    assert got == MODEL[: len(got)].tobytes(), bytes(got[-400:])
    assert len(got) == len(MODEL) or ended, "the rest never comes, and the connection stays open"
