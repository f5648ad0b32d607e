"""Repeating `umbel agent join` skips a used invitation, and redeems a new one.

The hub's join service is real. Its records, which need an API server, are replaced by `Grants`.
"""

import asyncio
import gc
import socket
import sys
from pathlib import Path

import pytest
import yaml
from commands import umbel
from prometheus_client import CollectorRegistry

from umbel.wire import pki
from umbel_operator.agent.storage.membership import FileStore
from umbel_operator.api.joining import Bundle
from umbel_operator.hub.ca.hub_ca import HubCA
from umbel_operator.hub.join.decisions import JoinGranted
from umbel_operator.hub.join.service import JoinService
from umbel_operator.hub.settings import HubSettings


class Grants:
    """Accepts every invitation."""

    def __init__(self) -> None:
        self.tokens: list[str] = []

    async def join(self, silo: str, token: str, key: str) -> JoinGranted:
        self.tokens.append(token)
        return JoinGranted(key, register=True)

    async def kubeconfig(self, silo: str, *, through_entrance: bool) -> str:
        return f"access for {self.tokens[-1]}"


# The command ends its event loop without waiting for the TLS shutdown, and leaves the socket to the garbage collector.
@pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning")
async def test_only_a_new_invitation_replaces_the_membership(tmp_path: Path) -> None:
    settings, grants = HubSettings(), Grants()
    ca = HubCA(pki.Authority.generate(), settings)
    listener = socket.create_server(("127.0.0.1", 0))
    url = f"https://127.0.0.1:{listener.getsockname()[1]}"
    site = {"silo": "a", "policy": {"images": ["*"], "scripts": ["*"]}, "process": {"python": sys.executable}}
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site))
    store = FileStore(tmp_path / "state")

    async def join(token: str) -> str:
        (tmp_path / "bundle").write_text(Bundle("a", url, settings.trust_domain, ca.bundle, token, "never").text())
        options = (f"--site={tmp_path}/site.yaml", f"--state-dir={tmp_path}/state")
        return await asyncio.to_thread(umbel, "agent", "join", tmp_path / "bundle", *options)

    service = asyncio.create_task(JoinService(grants, ca, settings, CollectorRegistry()).run(listener))
    try:
        await join("first")
        first = await store.load()
        assert f"already joined the hub at {url}" in await join("first")
        assert await store.load() == first
        await join("second")
    finally:
        service.cancel()
        await asyncio.gather(service, return_exceptions=True)
        gc.collect()
    second = await store.load()
    assert grants.tokens == ["first", "second"]
    assert second.kubeconfig == "access for second"
    assert second.key != first.key
