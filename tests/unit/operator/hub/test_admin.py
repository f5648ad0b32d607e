"""What the operator sends to a server, over real TLS, and how it finds its version."""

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
from umbel_operator.hub.admin import Admin, Malformed, NotListening, Unreachable
from umbel_operator.hub.observed import ServerInstructions

DOMAIN = "umbel.local"
OWN = {"a": {"rate": 0.1}}
INSTRUCTIONS = ServerInstructions(1, frozenset({"a", "b"}), 7, 600, 2, 2, "", frozenset({"b"}), OWN)


class Listener:
    """Records the calls of the admin port to `OperatorControl`."""

    def __init__(self) -> None:
        self.heard: list[Any] = []

    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *words, **named: self.heard.append((name, *words, *named.values()))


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
STARTING = ("set_starting", frozenset(), False)
REQUEUING = ("set_requeuing", frozenset())


async def test_all_instructions_arrive(tmp_path: Path) -> None:
    async with server(tmp_path) as (admin, address, listener):
        await admin.send(address, "digits", "default", INSTRUCTIONS)
        # A member may come in at once, so that its settings have to be there.
        assert listener.heard == [("set_keys", {}), *EARLIER[:-1], SETTINGS, STARTING, EARLIER[-1], REQUEUING, QUEUED]
        await admin.send(address, "digits", "default", replace(INSTRUCTIONS, crashed=frozenset({"a"})))
        assert listener.heard[-2:] == [QUEUED, ("note_crashed", frozenset({"a"}))]


@pytest.mark.parametrize(("reported", "version"), [({"version": "0.11.2"}, "0.11.2"), ({}, "0.10 or older")])
async def test_a_server_that_reports_no_version_is_older_than_0_11(
    reported: dict[str, str], version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Listener, "status", lambda _: {"phase": "Training", **reported}, raising=False)
    async with server(tmp_path) as (admin, address, listener):
        assert (await admin.status(address, "digits", "default")).version == version
        assert listener.heard == [("ask_to_stay",), ("announce_waking",)]


@pytest.mark.parametrize(("reported", "codes"), [({}, ("ModelUnchanged",)), ({"version": "0.12.0"}, ())])
async def test_only_a_server_without_a_version_has_its_warnings_in_its_message(
    reported: dict[str, str], codes: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ended = {"phase": "Complete", "message": "3 rounds are committed, but no silo has changed the model: check it"}
    monkeypatch.setattr(Listener, "status", lambda _: ended | reported, raising=False)
    async with server(tmp_path) as (admin, address, _):
        assert (await admin.status(address, "digits", "default")).end_warnings == codes


@pytest.mark.parametrize(
    ("reported", "key"), [({"phase": "Training", "history": [{}]}, "history.0.round"), ([], "JSON")]
)
async def test_a_malformed_status_is_refused_with_its_key(
    reported: Any, key: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Listener, "status", lambda _: reported, raising=False)
    async with server(tmp_path) as (admin, address, _):
        with pytest.raises(Malformed, match=key):
            await admin.status(address, "digits", "default")


async def test_a_closed_port_is_told_from_other_faults(tmp_path: Path) -> None:
    async with server(tmp_path) as (admin, address, _):
        with pytest.raises(Unreachable) as other_name:
            await admin.status(address, "another-job", "default")
        assert not isinstance(other_name.value, NotListening)
        with pytest.raises(NotListening):
            await admin.status(f"127.0.0.1:{free_port()}", "digits", "default")


async def test_a_missing_path_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a revoked key would stay valid."""
    monkeypatch.setattr(endpoints, "_routes", lambda control: [])
    async with server(tmp_path) as (admin, address, _):
        with pytest.raises(Unreachable, match="/keys"):
            await admin.send(address, "digits", "default", INSTRUCTIONS)


async def test_a_pull_is_reported_with_the_starting_silos(tmp_path: Path) -> None:
    async with server(tmp_path) as (admin, address, listener):
        await admin.send(address, "digits", "default", replace(INSTRUCTIONS, starting=frozenset("a"), is_pulling=True))
        assert ("set_starting", frozenset("a"), True) in listener.heard
