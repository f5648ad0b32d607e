"""One loop that stands in for the kubelets of all nodes."""

import contextlib
import itertools
import threading
import traceback
from collections.abc import Callable, Iterator

from umbel_cluster.tools import ClusterError

from . import disks, services
from .container import Container, Object, now
from .pod import Machine, Pod

NODES = "/api/v1/nodes"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
SYNC_SECONDS = 0.5
HEARTBEAT_SECONDS = 3


class Kubelet:
    """Runs the pods of the nodes in `alive`. A node that leaves this set loses its processes, and reports nothing."""

    def __init__(self, machine: Machine) -> None:
        self.alive: set[str] = set()
        self._machine = machine
        self._client = machine.client
        self._pods: dict[str, Pod] = {}  # by uid
        network = machine.client.address.rsplit(".", 2)[0]
        self._addresses = (f"{network}.{128 + number // 250}.{1 + number % 250}" for number in itertools.count())

    def find_container(self, namespace: str, name: str) -> Container | None:
        for pod in list(self._pods.values()):
            if (pod.object["metadata"]["namespace"], pod.object["metadata"]["name"]) == (namespace, name):
                return pod.container
        return None

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        done = threading.Event()
        loops = ((self._sync, SYNC_SECONDS), (self._send_heartbeats, HEARTBEAT_SECONDS))
        threads = [threading.Thread(target=self._repeat, args=(*loop, done)) for loop in loops]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            done.set()
            for thread in threads:
                thread.join()
            for pod in self._pods.values():
                pod.kill()

    def _repeat(self, step: Callable[[], None], seconds: float, done: threading.Event) -> None:
        while not done.wait(seconds):
            try:
                step()
            except ClusterError, OSError:  # pods keep running while the API server is away
                with (self._machine.folder / "logs/kubelet.log").open("a") as log:
                    traceback.print_exc(file=log)

    def _sync(self) -> None:
        disks.reconcile(self._client)
        nodes = {node["metadata"]["name"]: node for node in self._client.listed(NODES)}
        nodes = {name: node for name, node in nodes.items() if name in self.alive}
        pods = self._client.listed("/api/v1/pods")
        services.write_hosts(self._client, self._machine.folder / "hosts")
        wanted = {pod["metadata"]["uid"]: pod for pod in pods if pod["spec"].get("nodeName") in nodes}
        for uid in self._pods.keys() - wanted.keys():
            self._pods.pop(uid).kill()
        for uid, pod in wanted.items():
            if uid not in self._pods:
                self._pods[uid] = Pod(self._machine, pod, next(self._addresses))
            self._pods[uid].sync(pod, nodes[pod["spec"]["nodeName"]])
        for name, node in nodes.items():
            self._report_node(name, node["status"])

    def _report_node(self, name: str, status: Object) -> None:
        """The attach controller does not detach a volume while the node reports it in use."""
        pods = [pod for pod in self._pods.values() if pod.object["spec"]["nodeName"] == name]
        in_use = sorted({attachment for pod in pods for attachment in pod.attachments})
        changes: Object = {} if in_use == status.get("volumesInUse", []) else {"volumesInUse": in_use}
        if not any(entry["type"] == "Ready" and entry["status"] == "True" for entry in status.get("conditions", ())):
            times = {"lastHeartbeatTime": now(), "lastTransitionTime": now()}
            changes["conditions"] = [{"type": "Ready", "status": "True", "reason": "KubeletReady", **times}]
        if changes:
            self._client.request("PATCH", f"{NODES}/{name}/status", {"status": changes})

    def _send_heartbeats(self) -> None:
        for name in list(self.alive):
            spec = {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": now().replace("Z", ".000000Z")}
            lease = {"metadata": {"name": name}, "spec": spec}
            if self._client.status("PATCH", f"{LEASES}/{name}", lease) == 404:
                self._client.request("POST", LEASES, lease)
