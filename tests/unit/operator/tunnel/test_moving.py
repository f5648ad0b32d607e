"""A silo that moves to the entrance, while its site file and its stored membership do not fit together."""

import asyncio
import dataclasses
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml
from click.testing import CliRunner
from unit.operator.agent.silo import site_file
from unit.operator.tunnel.entrance import AUTHORITY

from umbel_operator.agent.backends.selection import OpenBackend
from umbel_operator.agent.decisions import joining as decisions
from umbel_operator.agent.decisions.joining import HubMembership, JoinError
from umbel_operator.agent.join import client, credentials, hub_access
from umbel_operator.agent.maintenance import check
from umbel_operator.agent.storage.in_folder import FolderStorage
from umbel_operator.agent.storage.membership import FileStore
from umbel_operator.api import joining
from umbel_operator.cli.agent.agent_check import check_command
from umbel_operator.kube.kubeconfig import Access

SILO = site_file().silo
NEW = joining.Bundle(SILO, "wss://hub.example.org", "umbel.local", AUTHORITY.bundle.decode(), "new", "2030-01-01")
OLD = dataclasses.replace(NEW, url="https://join.example.org:8444", token="old")
KUBECONFIG = credentials.written(Access("https://api.example.org", token="token"))


def joined(bundle: joining.Bundle) -> HubMembership:
    return decisions.decide(None, bundle, None).given("certificate", bundle.authorities, KUBECONFIG)


@pytest.mark.parametrize(("network", "tries"), [({"outlet": "outlet"}, 3), ({}, 1)], ids=["moving", "can go on"])
async def test_a_moving_silo_tries_its_bundle_until_the_hub_answers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, network: dict[str, str], tries: int
) -> None:
    """A stub stands for the hub, which is not reached twice and then refuses the bundle."""
    faults = [JoinError("not reached", temporary=True), JoinError("not reached", temporary=True), JoinError("expired")]

    async def join(*_: object) -> HubMembership:
        raise faults.pop(0)

    monkeypatch.setattr(client, "join", join)
    monkeypatch.setattr(hub_access, "Backoff", lambda **_: SimpleNamespace(next=lambda: 0.0))
    await FileStore(tmp_path).save(joined(OLD))
    (tmp_path / "bundle").write_text(NEW.text())
    options = hub_access.HubOptions(bundle=tmp_path / "bundle")
    place = OpenBackend(None, FolderStorage(tmp_path))
    held, _ = await hub_access.HubAccess(options, place, site_file(network=network)).open()
    held.close()
    assert 3 - len(faults) == tries


def test_the_check_fails_for_a_site_file_that_the_agent_refuses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def connection(_: object) -> list[check.Look]:  # a test asks no name server
        return [("clock", "")]

    monkeypatch.setattr(check, "connection", connection)
    asyncio.run(FileStore(tmp_path).save(joined(NEW)))
    (site := tmp_path / "site.yaml").write_text(yaml.safe_dump({"silo": SILO, "slurm": {"python": "/p"}}))
    done = CliRunner().invoke(check_command, [f"--site={site}", f"--state-dir={tmp_path}"], standalone_mode=False)
    assert "the site file: slurm.relay: is required" in done.output
    assert done.return_value == 1
