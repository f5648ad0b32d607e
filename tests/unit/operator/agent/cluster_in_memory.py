"""A silo's cluster in memory, from which an agent is removed."""

from collections.abc import AsyncIterator

from unit.operator.agent.silo import ended, pod, site_file
from unit.operator.api_fake import Api

from umbel_operator import kube
from umbel_operator.agent.maintenance import uninstall
from umbel_operator.agent.storage.in_namespace import NamespaceStorage
from umbel_operator.agent.values.federatedclient import CLIENT, SILO

HERE = "clients"
TIME = 60.0


class Cluster(Api):
    """An agent, and two clients with all their objects: one of its silo, one of another."""

    def __init__(self) -> None:
        super().__init__()
        self.said: list[str] = []
        self.pods_stop = True
        self.put("Deployment", "agent", HERE, spec={"replicas": 1})
        self.put("Pod", "agent-1", HERE, labels={"app": "agent"})
        for silo, name in (("hospital-a", "digits-1"), ("hospital-b", "digits-2")):
            labels = {SILO: silo, CLIENT: name, "umbel.dev/job-uid": "u"}
            for kind in ("Deployment", "Secret", "NetworkPolicy", "PersistentVolumeClaim"):
                self.put(kind, name, HERE, labels=labels)
            self.put("Pod", f"{name}-pod", HERE, labels=labels)
            for document in ("requests", "answers", "series"):
                mine = {SILO: silo, "umbel.dev/component": "approvals"}
                self.put("ConfigMap", f"umbel-{document}-{silo}", HERE, labels=mine)
        self.put("Secret", "umbel-hub", HERE)
        self.clock.meanwhile = self.controllers

    async def create(self, obj: kube.Object) -> None:
        meta = obj["metadata"]
        self.put(obj["kind"], meta["name"], meta["namespace"], labels=meta["labels"], data=obj["data"])

    async def watch(self, kind: kube.Kind, *_: object, **__: object) -> AsyncIterator[tuple[str, kube.Object]]:
        """Shows the last message of a deleted pod, which no list has."""
        if kind == kube.POD:
            last = pod(state={"terminated": ended(143, '{"sentSoFar": "1-4"}')})
            last["metadata"]["labels"][CLIENT] = "digits-1"
            yield "DELETED", last

    def controllers(self) -> None:
        if self.pods_stop:
            if self.one("Deployment", "agent")["spec"]["replicas"] == 0:
                self.gone("Pod", "agent-1")
            for name in self.names("Pod"):
                if name.removesuffix("-pod") not in self.names("Deployment") and name != "agent-1":
                    self.gone("Pod", name)

    async def stop(self) -> None:
        end = self.clock.now + TIME
        await uninstall.stop_agent(self, HERE, "agent", "app=agent", end)  # type: ignore[arg-type]

    async def remove(self, *, retain: bool = True) -> None:
        end = self.clock.now + TIME
        site = site_file(retainState=retain)
        await uninstall.remove_clients(NamespaceStorage(self, HERE, site, "umbel-hub"), end, self.said.append)  # type: ignore[arg-type]

    def of_client(self, name: str) -> list[str]:
        return [kind for kind, _, own in self.objects if own in (name, f"{name}-pod")]
