"""Two hubs have a silo of the same name, whose agents share a namespace."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from unit.operator.agent.silo import federated_client, site_file
from unit.operator.api_fake import Api

from umbel_operator.agent.approvals.queue import ApprovalQueue
from umbel_operator.agent.audit.log import Audit
from umbel_operator.agent.backends.kubernetes.actions import ApplyObject, CreateKeySecret
from umbel_operator.agent.backends.kubernetes.backend import KubernetesBackend
from umbel_operator.agent.backends.selection import OpenBackend
from umbel_operator.agent.storage.approvals import ConfigMapStore, Documents, stores_of
from umbel_operator.agent.values import federatedclient
from umbel_operator.agent.values.answers import read_answers
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.agent.values.federatedclient import CLIENT, SILO
from umbel_operator.agent.values.plan import ClientPlan
from umbel_operator.agent.values.request import read_requests, request_of, requests_text
from umbel_operator.cli.agent.agent import agent
from umbel_operator.kube import ApiError, Kube
from umbel_operator.kube.kubeconfig import Access

HERE = "clients"


class Cluster(Api):
    """``forbidden``: names that may not be written."""

    forbidden: tuple[str, ...] = ()

    async def close(self) -> None:
        pass

    async def watch(self, *_: object, **__: object) -> AsyncIterator[tuple[str, object]]:
        yield "SYNCED", {}
        await asyncio.Event().wait()

    async def apply(self, obj: dict[str, Any], **_: object) -> None:
        name = obj["metadata"]["name"]
        if name in self.forbidden:
            raise ApiError(403, "Forbidden", f"{name}: cannot be patched")
        self.put(obj["kind"], name, HERE, labels=obj["metadata"]["labels"], data=obj.get("data"))

    async def create(self, obj: dict[str, Any]) -> None:
        if obj["metadata"]["name"] in self.names(obj["kind"]):
            raise ApiError(409, "AlreadyExists", "it exists")
        await self.apply(obj)


def made(kind: str, name: str) -> dict[str, Any]:
    labels = {SILO: "hospital-a", CLIENT: name}
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "namespace": HERE, "labels": labels}}


def of_job(kind: str, client: federatedclient.FederatedClient) -> dict[str, Any]:
    found = made(kind, client.name)
    return {**found, "metadata": {**found["metadata"], "labels": dict(client.labels)}}


async def test_a_client_that_a_policy_does_not_let_scale_down_is_deleted() -> None:
    api = Cluster()
    backend = KubernetesBackend(api, HERE, "hospital-a")  # type: ignore[arg-type]
    running, stopped = ({**made("Deployment", "one"), "spec": {"replicas": replicas}} for replicas in (1, 0))
    await backend.execute(ClientPlan((ApplyObject(running),)))
    api.forbidden = ("one",)
    with pytest.raises(BackendError):
        await backend.execute(ClientPlan((ApplyObject(running),)))
    assert api.names("Deployment") == ["one"]
    await backend.execute(ClientPlan((ApplyObject(stopped),)))
    assert api.names("Deployment") == []


@pytest.mark.parametrize("kind", ["Deployment", "Secret"])
async def test_an_object_that_somebody_else_has_made_is_named_and_not_written(
    kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    api = Cluster()
    backend = KubernetesBackend(api, HERE, "hospital-a")  # type: ignore[arg-type]
    api.put(kind, "digits-tls", HERE, labels={"app": "web"}, data={"tls.crt": "theirs"})
    wanted = made(kind, "digits-tls")
    action = CreateKeySecret(wanted) if kind == "Secret" else ApplyObject({**wanted, "spec": {"replicas": 1}})
    with pytest.raises(BackendError) as told:
        await backend.execute(ClientPlan((action,)))
    assert told.value.reason == "SiloRefuses"
    assert api.one(kind, "digits-tls")["data"] == {"tls.crt": "theirs"}
    assert caplog.records[-1].__dict__["fields"] == {"kind": kind, "name": "digits-tls"}


async def test_a_full_quota_is_not_taken_for_a_missing_right() -> None:
    class Full(Cluster):
        async def apply(self, obj: dict[str, Any], **_: object) -> None:
            raise ApiError(403, "Forbidden", "pvc is forbidden: exceeded quota: storage, requested: 10Gi")

    backend = KubernetesBackend(Full(), HERE, "hospital-a")  # type: ignore[arg-type]
    with pytest.raises(BackendError, match="quota") as told:
        await backend.execute(ClientPlan((ApplyObject(made("PersistentVolumeClaim", "digits")),)))
    assert told.value.reason == "QuotaUsedUp"


async def test_an_agent_does_not_remove_clients_of_another_hub() -> None:
    api, backends = Cluster(), {}
    for hub in ("first", "second"):
        backend = KubernetesBackend(api, HERE, "hospital-a")  # type: ignore[arg-type]
        OpenBackend(backend, None).belongs_to(Access("https://10.0.0.1", authorities=hub))
        await backend.execute(ClientPlan((ApplyObject(made("Deployment", hub)), CreateKeySecret(made("Secret", hub)))))
        backends[hub] = backend
    assert {hub: await backend.known() for hub, backend in backends.items()} == {
        "first": {"first"},
        "second": {"second"},
    }
    api.put("Deployment", "released", HERE, labels={SILO: "hospital-a", CLIENT: "released"})
    assert await backends["first"].known() == {"first", "released"}


async def test_a_client_of_the_same_name_is_left_to_the_other_hub() -> None:
    """Hubs with one trust domain give the clients of jobs of one name the same name."""
    api, site = Cluster(), site_file()
    first, second = (KubernetesBackend(api, HERE, "hospital-a", hub) for hub in ("first", "second"))  # type: ignore[arg-type]
    client = federatedclient.read(federated_client())
    await first.execute(ClientPlan(tuple(ApplyObject(of_job(kind, client)) for kind in ("Deployment", "Secret"))))
    api.put("Pod", "pod", HERE, labels=dict(client.labels))
    other = replace(client, job=replace(client.job, uid="another"))
    with pytest.raises(BackendError, match="the silo has another client with this name"):
        await second.observe(client.name, other, site)
    assert not (await second.observe(client.name, None, site)).has_remains
    assert (await first.observe(client.name, None, site)).has_remains


async def test_an_agent_takes_over_the_clients_of_an_earlier_one() -> None:
    """The chart was installed anew, under another name."""
    api, site = Cluster(), site_file()
    earlier, now = (KubernetesBackend(api, HERE, "hospital-a", name) for name in ("earlier", "now"))  # type: ignore[arg-type]
    client = federatedclient.read(federated_client())
    await earlier.execute(ClientPlan((ApplyObject(of_job("Deployment", client)),)))
    assert await now.known() == set()
    assert (await now.observe(client.name, client, site)).has_remains
    assert await now.known() == {client.name}


# ---- approvals

ASKED = {SILO: "hospital-a", "umbel.dev/component": "approvals"}


def store(api: Cluster, agent: str = "") -> ConfigMapStore:
    return ConfigMapStore(api, HERE, "hospital-a", agent)  # type: ignore[arg-type]


def released(api: Cluster) -> None:
    """Stores requests and answers as an agent of an earlier release and its administrator wrote them."""
    for document in ("requests", "answers"):
        data = {f"{document}.json": f"released {document}"}
        api.put("ConfigMap", f"umbel-{document}-hospital-a", HERE, labels=ASKED, data=data)


async def test_each_hubs_agent_has_its_own_requests_and_answers() -> None:
    api = Cluster()
    first, second = store(api, "first-hub"), store(api, "second-hub")
    for one, text in ((first, "1"), (second, "2")):
        await one.write_requests(text)
        assert await one.write_answers(text, "")
    assert (await first.read(), await second.read()) == (Documents("1", "1"), Documents("2", "2"))
    assert [await one.read() for one in await stores_of(api, HERE, "hospital-a")] == [  # type: ignore[arg-type]
        Documents("1", "1"),
        Documents("2", "2"),
    ]


async def test_approvals_of_a_released_agent_are_found_and_taken_over() -> None:
    api = Cluster()
    released(api)
    agent = store(api, "first-hub")
    assert await agent.read() == Documents("released requests", "released answers")
    await agent.write_requests("new")
    assert await agent.read() == Documents("new", "released answers")
    assert not await agent.write_answers("both", "something else")
    assert await agent.write_answers("both", "released answers")
    assert await agent.read() == Documents("new", "both")
    assert await store(api).read() == Documents("released requests", "released answers"), "another agent may need them"


async def test_an_agent_takes_over_the_requests_of_a_released_one_at_its_start() -> None:
    """The administrator is shown the requests of each agent, and an earlier release had one place for all."""
    api, request = Cluster(), request_of(federatedclient.read(federated_client()))
    await store(api).write_requests(requests_text({request.name: request}))
    approvals = ApprovalQueue(store(api, "first-hub"), Audit(lambda _: None))
    running = [asyncio.create_task(work) for work in (approvals.read_answers(lambda: None), approvals.write_requests())]
    async with asyncio.timeout(5):
        while "umbel-requests-hospital-a.first-hub" not in api.names("ConfigMap"):  # noqa: ASYNC110
            await asyncio.sleep(0)
    for task in running:
        task.cancel()
    assert set(read_requests((await store(api, "first-hub").read()).requests)) == {request.name}


async def test_an_agent_that_is_removed_leaves_what_another_hubs_agent_needs() -> None:
    api = Cluster()
    released(api)
    for name in ("first-hub", "second-hub"):
        await store(api, name).write_requests(name)
    await store(api, "first-hub").delete()
    left = {"umbel-requests-hospital-a", "umbel-answers-hospital-a", "umbel-requests-hospital-a.second-hub"}
    assert set(api.names("ConfigMap")) == left
    await store(api, "second-hub").delete()
    assert api.names("ConfigMap") == []


async def test_the_administrator_answers_each_hubs_requests_where_they_are(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    api = Cluster()
    monkeypatch.setattr(Kube, "from_kubeconfig", lambda *_: api)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    request = request_of(federatedclient.read(federated_client()))
    for hub in ("first", "second"):
        await store(api, hub).write_requests(requests_text({hub: replace(request, name=hub)}))
    site = tmp_path / "site.yaml"
    site.write_text("silo: hospital-a\npolicy: {images: ['*']}\n")

    def asked(*words: str, namespace: str = HERE) -> Result:
        return CliRunner().invoke(agent, [*words, f"--site={site}", f"--namespace={namespace}"])

    elsewhere = await asyncio.to_thread(asked, "pending", namespace="other")
    assert "hospital-a has stored no requests in namespace other; if its agent runs elsewhere" in elsewhere.output
    listed = await asyncio.to_thread(asked, "pending")
    assert [line.split()[0] for line in listed.output.partition("\n\n")[0].splitlines()] == ["NAME", "first", "second"]
    refused = await asyncio.to_thread(asked, "approve", "second", "third")
    assert "third: no such request" in str(refused.exception)
    assert (await store(api, "second").read()).answers == ""
    await asyncio.to_thread(asked, "approve", "second")
    assert set(read_answers((await store(api, "second").read()).answers)) == {"second"}
    assert (await store(api, "first").read()).answers == ""
