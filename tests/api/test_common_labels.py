"""`commonLabels` and the clients' owner, with a real API server and its controllers. No node runs the pods."""

import asyncio
import contextlib
import json
import os
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
from commands import umbel
from umbel_cluster import api as _api
from umbel_cluster import charts
from umbel_cluster.tools import ClusterError
from unit.operator.agent.silo import site_file
from unit.operator.agent.snapshots.silo_with_database import SiloWithDatabase

from umbel_operator import kube
from umbel_operator.agent.backends.selection import open_backend
from umbel_operator.agent.join import credentials
from umbel_operator.agent.loop import heartbeat
from umbel_operator.agent.storage.opening import open_storage
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.api.names import MANAGED_BY
from umbel_operator.cli.submit.jobs import HubJobs

from .operator_process import Operator, install, made, manifest, until

pytestmark = pytest.mark.api

Object = dict[str, Any]
TEAM = "--set=commonLabels.team=ml"
SITE = ("--set=site.silo=hospital-a", "--set=hub.existingSecret=any", "--set=uninstall.enabled=false", "--skip-tests")


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[_api.Api]:
    """A server of its own, since the policy applies to all namespaces."""
    with _api.serving(tmp_path_factory.mktemp("api")) as serving:
        yield serving


def as_list(objects: list[Object]) -> str:
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})


def variables(objects: list[Object]) -> dict[str, str]:
    """Returns the environment that the chart gives to its operator or agent."""
    (deployment,) = (obj for obj in objects if obj["kind"] == "Deployment")
    return {entry["name"]: entry["value"] for entry in deployment["spec"]["template"]["spec"]["containers"][0]["env"]}


@contextlib.contextmanager
def team_required(api: _api.Api) -> Iterator[None]:
    """Refuses to create any object without the label, except for Events and what Kubernetes creates for itself."""
    head = {"apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": "team"}}
    rule = {"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE"], "resources": ["*"]}
    applies = (
        "request.kind.kind == 'Pod' || !request.userInfo.username.matches('kube-system|kube-controller|apiserver')"
    )
    policy = {
        "matchConstraints": {"resourceRules": [rule], "excludeResourceRules": [{**rule, "resources": ["events"]}]},
        "matchConditions": [{"name": "applies", "expression": applies}],
        "validations": [{"expression": "object.metadata.?labels.?team.hasValue()", "message": "team is missing"}],
    }
    binding = {"policyName": "team", "validationActions": ["Deny"]}
    objects = [
        {**head, "kind": "ValidatingAdmissionPolicy", "spec": policy},
        {**head, "kind": "ValidatingAdmissionPolicyBinding", "spec": binding},
    ]

    def is_enforced() -> bool:
        try:
            api.kubectl("create", "configmap", "probe", "--dry-run=server")
        except ClusterError as error:
            return "team is missing" in str(error)
        return False

    api.kubectl("apply", "-f", "-", input=as_list(objects))
    try:
        until(is_enforced, "the policy is enforced")
        yield
    finally:
        api.kubectl("delete", "-f", "-", input=as_list(objects))
        until(lambda: not is_enforced(), "the policy is gone")


def pods(api: _api.Api, namespace: str, selector: str) -> list[Object]:
    listed = api.client.listed(kube.POD.path(namespace), selector)
    return [pod["metadata"] for pod in listed if "deletionTimestamp" not in pod["metadata"]]


def team(obj: Object) -> str | None:
    return obj["metadata"].get("labels", {}).get("team")  # type: ignore[no-any-return]


def add_silo(api: _api.Api, name: str) -> None:
    """Adds a silo, and writes the first heartbeat as its agent does."""
    access = api.kubeconfig.with_name(f"{name}.kubeconfig")
    access.write_text(umbel("silo", "add", name, "--kubeconfig", api.kubeconfig))

    async def send() -> None:
        hub = kube.Kube.from_kubeconfig(access)
        identity = {"namespace": f"umbel-silo-{name}", "holder": "agent", "version": "0.11.0", "backend": "kubernetes"}
        lease = heartbeat.lease(**identity, datasets=["digits"], now=hub.now())
        try:
            await hub.apply(lease, manager="umbel-agent")
        finally:
            await hub.close()

    asyncio.run(send())


def test_labels_are_set_on_a_running_hub_and_satisfy_a_policy(api: _api.Api, tmp_path: Path) -> None:
    install(api, [])
    silos = ["a", "b", "c"]
    operator = Operator(api.kubeconfig_for("umbel-system", "umbel-operator"), tmp_path)
    lease = kube.LEASE.path("umbel-system", "umbel-operator")
    try:
        operator.start()
        for silo in silos:
            add_silo(api, silo)
        api.kubectl("apply", "-f", "-", input=json.dumps(manifest("old", silos)))
        (before,) = until(lambda: pods(api, "default", "umbel.dev/job=old"), "the server", told=operator.log)
        operator.kill()
        api.kubectl("delete", "lease", "umbel-operator", "-n", "umbel-system")
        with team_required(api):
            operator.environment = {**os.environ, **variables(charts.rendered(charts.HUB, TEAM))}
            operator.start()
            until(lambda: api.client.find(lease), "the operator's Lease", told=operator.log)

            def unlabeled() -> list[str]:
                return [name for name, obj in made(api, "old").items() if team(obj) != "ml"]

            until(lambda: not unlabeled(), "the labels", told=operator.log)
            assert [pod["uid"] for pod in pods(api, "default", "umbel.dev/job=old")] == [before["uid"]]
            api.kubectl("delete", "pod", before["name"])
            until(lambda: pods(api, "default", "umbel.dev/job=old,team=ml"), "a labeled server", told=operator.log)

            add_silo(api, "d")
            HubJobs(api.kubeconfig, None).create(manifest("new", [*silos, "d"]), "default")
            until(lambda: pods(api, "default", "umbel.dev/job=new,team=ml"), "the new server", told=operator.log)
            until(lambda: any("umbel-silo-d/" in name for name in made(api, "new")), "its clients", told=operator.log)
            volume = next(obj for obj in made(api, "new").values() if obj["kind"] == kube.PVC.kind)
            assert json.loads(volume["metadata"]["annotations"]["umbel.dev/reader"])["labels"] == {"team": "ml"}

        operator.kill()
        api.kubectl("delete", "lease", "umbel-operator", "-n", "umbel-system")
        operator.environment = {**os.environ, **variables(charts.rendered(charts.HUB, "--set=commonLabels.team=ai"))}
        operator.start()
        until(lambda: api.client.find(lease), "the operator's Lease", told=operator.log)
        api.kubectl("label", "secret", "umbel-ca", "-n", "umbel-system", "team=ml")
        umbel("hub", "ca", "rotate", "--kubeconfig", api.kubeconfig)
        assert team(api.client.find(kube.SECRET.path("umbel-system", "umbel-ca")) or {}) == "ai"
    finally:
        operator.kill()


class ChartSilo:
    """A silo whose chart is applied without Helm. The test runs its agent's reconciles, with the chart's account."""

    def __init__(self, api: _api.Api, namespace: str, folder: Path) -> None:
        self.api = api
        self.namespace = namespace
        self._folder = folder
        self._hub: Any = None
        api.kubectl("create", "namespace", namespace)
        until(lambda: api.client.find(kube.SERVICE_ACCOUNT.path(namespace, "default")), "the default account")

    def apply_chart(self, *values: str) -> list[Object]:
        objects = charts.rendered(charts.SILO, *SITE, *values, namespace=self.namespace)
        self.api.kubectl("apply", "--server-side", "-f", "-", input=as_list(objects))
        return objects

    @contextlib.asynccontextmanager
    async def agent(self, environment: dict[str, str]) -> AsyncIterator[SiloWithDatabase]:
        access = self.api.kubeconfig_for(self.namespace, "umbel-agent")
        where: Object = {"kubeconfig": access, "namespace": self.namespace, "hub_secret": "hub", "state_dir": None}
        with pytest.MonkeyPatch.context() as patch:
            for name, value in environment.items():
                patch.setenv(name, value)
            async with open_backend("kubernetes", site_file(), **where) as opened:
                silo = SiloWithDatabase(self._folder, site_file(), opened.backend)
                self._hub = silo.hub = self._hub or silo.hub
                yield silo

    def objects(self, *kinds: kube.Kind) -> list[Object]:
        return [obj for kind in kinds for obj in self.api.client.listed(kind.path(self.namespace), "umbel.dev/client")]

    def pods(self, selector: str = "umbel.dev/client") -> list[str]:
        return [pod["uid"] for pod in pods(self.api, self.namespace, selector)]

    def owners(self) -> list[str]:
        (deployment,) = self.objects(kube.DEPLOYMENT)
        return [entry["uid"] for entry in deployment["metadata"].get("ownerReferences", ())]

    def config_map_uid(self) -> str:
        return self.api.kubectl("get", "cm", "umbel-agent", "-n", self.namespace, "-o=jsonpath={.metadata.uid}")


LASTING = (kube.SECRET, kube.NETWORK_POLICY, kube.PVC)


async def test_labels_are_set_on_a_running_silo_and_satisfy_a_policy(api: _api.Api, tmp_path: Path) -> None:
    silo = ChartSilo(api, "labels", tmp_path)
    async with silo.agent(variables(silo.apply_chart())) as agent:
        await agent.until(silo.pods)
    before = silo.pods()
    with team_required(api):
        async with silo.agent(variables(silo.apply_chart(TEAM))) as agent:
            await agent.one_pass()
            objects = silo.objects(kube.DEPLOYMENT, *LASTING)
            assert [team(obj) for obj in objects] == 4 * ["ml"]
            assert (objects[0]["metadata"]["generation"], silo.pods()) == (1, before)
            api.kubectl("delete", "pod", "-n", silo.namespace, "-l", "umbel.dev/client")
            await agent.until(lambda: silo.pods("umbel.dev/client,team=ml"))
            assert await agent.one_pass() == ()

        def connect() -> kube.Kube:
            return kube.Kube.from_kubeconfig(api.kubeconfig)

        # An administrator's command has no variable, and finds the labels in the chart's ConfigMap.
        opening = open_storage("kubernetes", site_file(), state_dir=None, connect=connect, namespace=silo.namespace)
        async with opening as storage:
            assert await storage.approvals.write_answers("{}", "")


async def test_a_renewal_replaces_a_changed_value(api: _api.Api, monkeypatch: pytest.MonkeyPatch) -> None:
    for value in ("ml", "ai"):
        monkeypatch.setenv("UMBEL_COMMON_LABELS", json.dumps({"team": value}))
        silo = kube.Kube.from_kubeconfig(api.kubeconfig)
        try:
            await credentials.keep(silo, "default", "hub-renewed", "a kubeconfig")
            assert await silo.labels(kube.SECRET, "hub-renewed", "default") == {MANAGED_BY: "umbel", "team": value}
        finally:
            await silo.close()


async def test_deleting_the_charts_objects_stops_the_client(api: _api.Api, tmp_path: Path) -> None:
    silo = ChartSilo(api, "leaving", tmp_path)
    chart = silo.apply_chart()
    async with silo.agent({}) as agent:  # as an agent of 0.9.0, which names no owner
        await agent.until(silo.pods)
    before = silo.pods()
    assert silo.owners() == []
    async with silo.agent(variables(chart)) as agent:
        watching = asyncio.ensure_future(agent.backend.watch(lambda _: None))
        try:
            await asyncio.to_thread(until, lambda: silo.owners() == [silo.config_map_uid()], "the owner is set")
            api.kubectl("delete", "cm", "umbel-agent", "-n", silo.namespace, "--cascade=orphan")
            await agent.one_pass()
            assert silo.owners() == []
            silo.apply_chart("--set=site.retainState=false")
            await asyncio.to_thread(until, lambda: silo.owners() == [silo.config_map_uid()], "the new owner is set")
        finally:
            watching.cancel()
        assert (silo.objects(kube.DEPLOYMENT)[0]["metadata"]["generation"], silo.pods()) == (1, before)

        api.kubectl("delete", "cm", "umbel-agent", "-n", silo.namespace)
        until(lambda: not silo.objects(kube.DEPLOYMENT, kube.POD), "the client stops")
        with pytest.raises(BackendError, match="an object of the silo's chart is missing"):
            await agent.one_pass()
        assert silo.objects(kube.DEPLOYMENT) == []
        silo.apply_chart()
        await agent.until(silo.pods)
    api.kubectl("delete", "-f", "-", input=as_list(chart))
    until(lambda: not silo.objects(kube.DEPLOYMENT, kube.POD), "the client stops")
    assert len(silo.objects(*LASTING)) == 3

    # The command of docs/uninstall.md removes the rest, except for the retained state.
    site = tmp_path / "site.yaml"
    site.write_text("silo: hospital-a\n")
    options = ("--deployment=umbel-agent", "--pods=app.kubernetes.io/name=umbel-agent", "--hub-secret=hub")
    where = ("--site", site, "--kubeconfig", api.kubeconfig, "--namespace", silo.namespace)
    await asyncio.to_thread(umbel, "agent", "uninstall", *options, *where)
    assert silo.objects(kube.SECRET, kube.NETWORK_POLICY) == []
