"""What the operator sends to a server, over real TLS, also to a server of an earlier version."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from umbel_cluster.ports import free_port

from umbel.server import endpoints
from umbel.wire import pki
from umbel_operator.hub.admin import Admin, NotListening, Unreachable
from umbel_operator.hub.observed import ServerInstructions

DOMAIN = "umbel.local"
OWN = {"a": {"rate": 0.1}}
INSTRUCTIONS = ServerInstructions(1, frozenset({"a", "b"}), 7, 600, 2, 2, "", frozenset({"b"}), OWN)


class Listener:
    """Records the calls of the admin port to `OperatorControl`."""

    def __init__(self) -> None:
        self.heard: list[Any] = []

    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *words: self.heard.append((name, *words))


@asynccontextmanager
async def server(folder: Path) -> AsyncIterator[tuple[Admin, str, Listener]]:
    authority = pki.Authority.create(folder / "ca")
    files = authority.issue(folder / "server", pki.server_id(DOMAIN, "default", "digits"), [NAME])
    operator = authority.issue(folder / "operator", pki.operator_id(DOMAIN))
    context = ssl.create_default_context(cafile=str(folder / "ca/ca.crt"))
    context.load_cert_chain(operator.certificate, operator.key)
    listener, admin = Listener(), Admin(lambda: context)
    uri = pki.operator_id(DOMAIN)
    endpoint = await endpoints.serve_admin("127.0.0.1:0", files, listener, operator=uri, observer=None)  # type: ignore[arg-type]
    try:
        yield admin, endpoint.address, listener
    finally:
        await admin.close()
        await endpoint.stop()


NAME = pki.server_name("digits", "default")
EARLIER = [
    ("apply_edits", {"total": 7, "activeDeadlineSeconds": 600, "updates": 2, "quorum": 2}),
    ("set_output", ""),
    ("set_members", frozenset({"a", "b"})),
]
SETTINGS, QUEUED = ("set_settings", OWN), ("set_queued", frozenset({"b"}))
STARTING = ("set_starting", frozenset())
REQUEUING = ("set_requeuing", frozenset())


async def test_all_instructions_arrive(tmp_path: Path) -> None:
    async with server(tmp_path) as (admin, address, listener):
        await admin.send(address, "digits", "default", INSTRUCTIONS)
        # A member may come in at once, so that its settings have to be there.
        assert listener.heard == [("set_keys", {}), *EARLIER[:-1], SETTINGS, STARTING, EARLIER[-1], REQUEUING, QUEUED]
        await admin.send(address, "digits", "default", replace(INSTRUCTIONS, crashed=frozenset({"a"})))
        assert listener.heard[-2:] == [QUEUED, ("note_crashed", frozenset({"a"}))]


async def test_a_server_of_an_earlier_version_gets_what_it_knows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    whole, later = endpoints._routes, ("/settings", "/queued", "/keys", "/starting", "/requeuing")
    monkeypatch.setattr(endpoints, "_routes", lambda control: [r for r in whole(control) if r.path not in later])
    async with server(tmp_path) as (admin, address, listener):
        await admin.send(address, "digits", "default", INSTRUCTIONS)
        assert listener.heard == EARLIER
        await admin.send(address, "digits", "default", replace(INSTRUCTIONS, keys={"a": "", "b": "0f"}))
        assert listener.heard[-1] == ("set_members", frozenset({"b"})), "it cannot tell a's revoked key from a new one"


async def test_a_closed_port_is_told_from_other_faults(tmp_path: Path) -> None:
    async with server(tmp_path) as (admin, address, _):
        with pytest.raises(Unreachable) as other_name:
            await admin.status(address, "another-job", "default")
        assert not isinstance(other_name.value, NotListening)
        with pytest.raises(NotListening):
            await admin.status(f"127.0.0.1:{free_port()}", "digits", "default")


async def test_a_missing_path_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoints, "_routes", lambda control: [])
    async with server(tmp_path) as (admin, address, _):
        with pytest.raises(Unreachable, match="/spec"):
            await admin.send(address, "digits", "default", INSTRUCTIONS)
