"""What silos are told about the hub's addresses."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from unit.operator.api_fake import Api

from umbel.errors import CliError
from umbel.wire import pki
from umbel_operator.cli import invitations
from umbel_operator.cli.ca_option import read_ca_bundle
from umbel_operator.hub.join import address
from umbel_operator.hub.join.api import JoinApi
from umbel_operator.hub.settings import HubSettings
from umbel_operator.kube import silo_access
from umbel_operator.kube.kubeconfig import Access

OUTER = "https://api.example.org"


@pytest.mark.parametrize(
    ("given", "told"), [(None, "aW5uZXI="), ("outer", "b3V0ZXI="), ("", None)], ids=["inner", "its own", "public"]
)
async def test_the_outer_address_has_its_own_authority(
    monkeypatch: pytest.MonkeyPatch, given: str | None, told: str | None
) -> None:
    async def token(*_: Any) -> str:
        return "token"

    monkeypatch.setattr(silo_access, "request_token", token)
    kube: Any = SimpleNamespace(access=Access("https://10.96.0.1:443", authorities="inner"))
    config = yaml.safe_load(await JoinApi(kube, OUTER, given).kubeconfig("hospital-a"))
    (cluster,) = (entry["cluster"] for entry in config["clusters"])
    assert cluster == {"server": OUTER, **({"certificate-authority-data": told} if told else {})}


def test_authorities_come_from_a_file_or_are_the_public_ones(tmp_path: Path) -> None:
    file = tmp_path / "ca.pem"
    file.write_bytes(pki.Authority.generate().bundle)
    assert read_ca_bundle("--api-ca", str(file)) == file.read_text()
    assert read_ca_bundle("--api-ca", "system") == ""
    for wrong in ("", "hello"):
        file.write_text(wrong)
        with pytest.raises(CliError, match=r"--api-ca .*specify a PEM file with the CAs for that address"):
            read_ca_bundle("--api-ca", str(file))
    with pytest.raises(CliError, match="No such file"):
        read_ca_bundle("--api-ca", str(tmp_path / "none"))


async def test_a_hub_without_a_join_service_withdraws_an_earlier_address() -> None:
    """Otherwise administrators would make invitations that nobody answers."""
    api: Any = Api()
    api.put("ConfigMap", address.NAME, "umbel-system", data={address.URL: "https://join"})
    withdrawing = asyncio.create_task(address.withdraw(api, HubSettings()))
    for _ in range(5):  # passes of the loop: nothing outside it is waited for
        await asyncio.sleep(0)
    assert "data" not in api.one("ConfigMap", address.NAME)
    assert not withdrawing.done(), "its end would be the operator's"
    withdrawing.cancel()


async def test_nobody_is_invited_to_a_hub_without_a_join_service(monkeypatch: pytest.MonkeyPatch) -> None:
    api: Any = Api()
    api.put("ConfigMap", address.NAME, "umbel-system")
    for module in ("asyncio", "time"):
        monkeypatch.setattr(invitations, module, api.clock)
    with pytest.raises(CliError, match=r"the hub has no join service: .*; set join.enabled=true"):
        await invitations.invite(api, "hospital-a", "umbel-system", "", 0.0)
    assert api.names("Silo") == []
