"""The API server without operator and agents."""

import pytest
from umbel_cluster.api import Api
from umbel_cluster.tools import ClusterError

from umbel_operator import kube

pytestmark = pytest.mark.api


def test_a_service_account_has_only_its_permissions(api: Api) -> None:
    api.kubectl("create", "namespace", "bare")
    api.kubectl("create", "serviceaccount", "reader", "-n", "bare")
    # The test makes its own role, because a controller fills the built-in ones only a while after the start.
    api.kubectl("create", "role", "reader", "-n", "bare", "--verb=list", "--resource=serviceaccounts")
    api.kubectl("create", "rolebinding", "reader", "-n", "bare", "--role=reader", "--serviceaccount=bare:reader")
    mine = str(api.kubeconfig_for("bare", "reader"))

    api.restart_apiserver()

    assert api.kubectl("--kubeconfig", mine, "get", "serviceaccounts", "-o", "name") != ""
    with pytest.raises(ClusterError, match="forbidden"):
        api.kubectl("--kubeconfig", mine, "get", "secrets")


def test_a_deleted_namespace_is_emptied(api: Api) -> None:
    api.kubectl("create", "namespace", "gone")
    api.kubectl("create", "configmap", "it", "-n", "gone")
    api.kubectl("delete", "namespace", "gone", "--wait=true", "--timeout=60s")
    assert "gone" not in api.kubectl("get", "namespaces", "-o", "name")


async def test_a_long_list_is_read_in_pages(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kube.kube, "PAGE", 2)
    api.kubectl("create", "namespace", "listed")
    names = {f"item-{number}" for number in range(5)}
    for name in names:
        api.kubectl("create", "configmap", name, "-n", "listed")
    client = kube.Kube.from_kubeconfig(api.kubeconfig)
    try:
        found = [item["metadata"]["name"] for item in await client.list(kube.CONFIG_MAP, "listed")]
    finally:
        await client.close()
    assert len(found) == len(set(found))
    assert names <= set(found)
