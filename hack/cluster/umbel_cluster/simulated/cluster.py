"""Starts the cluster, and lets a test add, drain and kill its nodes."""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from umbel_cluster.api import Api
from umbel_cluster.plane import ControlPlane, Ports
from umbel_cluster.ports import free_port
from umbel_cluster.processes import Components, stopping, until
from umbel_cluster.tools import ClusterError

from . import disks, streams
from .kubelet import NODES, Kubelet
from .pod import Machine

# Each cluster reserves one of these ports, and with it one of the networks from 127.128.0.0/16 to 127.191.0.0/16.
NETWORKS = range(11128, 11192)


class SimulatedCluster(Api):
    """A cluster without nodes, until `add_node` is called.

    Attributes:
        images: The folder that each image has as /app. A test adds the images of its jobs.
    """

    def __init__(self, control: ControlPlane, kubelet: Kubelet, kubelet_port: int, images: dict[str, Path]) -> None:
        super().__init__(control)
        self.images = images
        self._kubelet = kubelet
        self._kubelet_port = kubelet_port

    def add_node(
        self,
        name: str,
        labels: Mapping[str, str] | None = None,
        *,
        taints: Sequence[Mapping[str, str]] = (),
        cpu: str = "8",
        memory: str = "32Gi",
    ) -> None:
        """Adds a node, or revives a killed one. Returns when it is ready."""
        resources = {"cpu": cpu, "memory": memory, "ephemeral-storage": "100Gi", "pods": "110"}
        metadata = {
            "name": name,
            "labels": {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux", **(labels or {})},
            "annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"},
        }
        status = {
            "capacity": resources,
            "allocatable": resources,
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": self._kubelet_port}},
        }
        self.client.request("POST", NODES, {"metadata": metadata, "spec": {"taints": taints}, "status": status})
        self._kubelet.alive.add(name)
        until(lambda: self._is_ready(name), f"node {name} ready", every=0.25)

    def _is_ready(self, name: str) -> bool:
        node = self.client.find(f"{NODES}/{name}")
        taints = {taint["key"] for taint in node["spec"].get("taints", ())} if node else set()
        return bool(node) and not taints & {"node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"}

    def drain(self, name: str) -> None:
        """Runs `kubectl drain`, which uses the Eviction API. The node stays cordoned."""
        self.kubectl("drain", name, "--delete-emptydir-data", "--force")

    def kill_node(self, name: str) -> None:
        """Kills the node's processes and stops its heartbeats. Its Node object remains, as after a power failure."""
        self._kubelet.alive.remove(name)

    def disk(self, namespace: str, claim: str) -> Path:
        """Returns the folder with the files of a claim. A test may fill it before any pod has used the claim."""
        found = self.client.find(f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}")
        if found is None:
            raise ClusterError(f"claim {namespace}/{claim} not found")
        folder = self.folder / "disks" / disks.volume_name(found)
        folder.mkdir(parents=True, exist_ok=True)
        return folder


@contextlib.contextmanager
def running(folder: Path) -> Iterator[SimulatedCluster]:
    """Runs a cluster for as long as the block lasts. The containers' logs are in `folder`/pods."""
    network = f"127.{free_port(NETWORKS) % 1000}"
    with stopping(Components(folder / "logs")) as components:
        # The API server listens at the address of the Service `kubernetes`. Pods get the upper half of the network.
        ports = Ports(etcd=free_port(), etcd_peer=free_port(), api=443)
        control = ControlPlane(folder, components, f"{network}.0.1", [], ports, f"{network}.0.0/17")
        control.start("controller-manager", "scheduler")
        disks.install(control.client)
        images: dict[str, Path] = {}
        kubelet = Kubelet(Machine(control.client, folder, images))
        with (
            control.client.keeping_connections(),
            streams.serving(kubelet, control.authority) as port,
            kubelet.running(),
        ):
            yield SimulatedCluster(control, kubelet, port, images)
