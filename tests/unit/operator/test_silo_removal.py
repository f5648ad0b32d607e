"""What removing or revoking a silo deletes at the hub. The API server is in memory; tests/api has a real one."""

import pytest

from umbel.errors import CliError
from umbel_operator.api import names
from umbel_operator.cli import invitations
from umbel_operator.cli.silo import remove_silo

from .api_fake import Api

ACCESS_KINDS = ("ServiceAccount", "RoleBinding", "Lease")


@pytest.fixture
def hub() -> Api:
    api = Api()
    for silo in ("east", "west"):
        api.put("Silo", silo)
        api.put("Namespace", f"umbel-silo-{silo}")
        for kind in ACCESS_KINDS:
            api.put(kind, names.AGENT, f"umbel-silo-{silo}")
    return api


async def test_a_removed_silo_loses_its_account_while_its_namespace_terminates(hub: Api) -> None:
    hub.one("Namespace", "umbel-silo-east")["metadata"]["finalizers"] = ["kubernetes"]
    before = set(hub.objects)
    assert await remove_silo(hub, "east", patience=0) == "namespace umbel-silo-east"
    assert before - set(hub.objects) == {("Silo", "", "east"), ("ServiceAccount", "umbel-silo-east", names.AGENT)}
    assert "deletionTimestamp" in hub.one("Namespace", "umbel-silo-east")["metadata"]


async def test_an_unknown_silo_is_an_error_and_deletes_nothing(hub: Api) -> None:
    before = set(hub.objects)
    with pytest.raises(CliError, match="silo 'eats' not found"):
        await remove_silo(hub, "eats", patience=0)
    assert set(hub.objects) == before


async def test_revoking_deletes_only_that_silos_access(hub: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(invitations, "asyncio", hub.clock)
    before = set(hub.objects)
    await invitations.revoke(hub, "east")
    assert before - set(hub.objects) == {(kind, "umbel-silo-east", names.AGENT) for kind in ACCESS_KINDS}
