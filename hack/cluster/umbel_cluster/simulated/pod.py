"""The life of one pod on a simulated node: mounts its volumes, runs its containers, and reports its status."""

import contextlib
import http.client
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from umbel_cluster.rest import Client

from . import disks, pod_inputs, services
from .container import Container, Mounts, Object, now
from .pod_inputs import NotAvailable

BACK_OFF_SECONDS = 10  # before every restart but the first
REFRESH_SECONDS = 10  # how often mounted Secrets and ConfigMaps are read again


@dataclass(frozen=True)
class Machine:
    """What all pods share.

    Attributes:
        images: The folder that each image has as /app.
    """

    client: Client
    folder: Path
    images: Mapping[str, Path]


class Pod:
    """A pod with any number of init containers, and one container.

    Attributes:
        container: The container that was started last.
        attachments: The volumes that the pod keeps attached to its node.
    """

    def __init__(self, machine: Machine, pod: Object, address: str) -> None:
        self._machine = machine
        self._client = machine.client
        self.object = pod
        meta = pod["metadata"]
        self._path = f"/api/v1/namespaces/{meta['namespace']}/pods/{meta['name']}"
        self._folder = machine.folder / "pods" / f"{meta['namespace']}_{meta['name']}_{meta['uid'][:8]}"
        self._address = address
        self._specs: list[Object] = [*pod["spec"].get("initContainers", ()), pod["spec"]["containers"][0]]
        waiting = {"waiting": {"reason": "ContainerCreating"}}
        initial = {"imageID": "", "ready": False, "restartCount": 0, "state": waiting, "lastState": {}}
        self._statuses = [{"name": spec["name"], "image": spec["image"], **initial} for spec in self._specs]
        self._current = 0  # index of the container whose turn it is
        self._volumes: dict[str, Path] = {}
        self._listeners: dict[int, str] = {}
        self._start_at = self._refresh_at = 0.0
        self._kill_at: float | None = None
        self._phase = "Pending"
        self._start_time = now()
        self._reported = ""
        self.container: Container | None = None
        self.attachments: set[str] = set()

    def sync(self, pod: Object, node: Object) -> None:
        """Takes the next step toward what the pod's object asks for."""
        self.object = pod
        if "deletionTimestamp" in pod["metadata"]:
            self._shut_down()
        elif pod["status"]["phase"] in ("Succeeded", "Failed"):  # a test may have set it, to imitate an eviction
            self.kill()
        else:
            with contextlib.suppress(NotAvailable):
                self._run(node)
            self._report()

    def kill(self) -> None:
        if self.container:
            self.container.kill()
        self.attachments = set()

    def _shut_down(self) -> None:
        meta = self.object["metadata"]
        if self.container and self.container.is_running:
            if self._kill_at is None:
                self._kill_at = time.monotonic() + meta["deletionGracePeriodSeconds"]
                self.container.terminate()
            if time.monotonic() < self._kill_at:
                return
        self.kill()
        if self.object["status"]["phase"] not in ("Succeeded", "Failed"):
            state = self.container.state() if self.container else self._statuses[self._current]["state"]
            self._statuses[self._current] |= {"state": state, "ready": False}
            self._phase = "Succeeded" if state.get("terminated", {}).get("exitCode") == 0 else "Failed"
            self._report()
        self._client.request("DELETE", self._path, {"gracePeriodSeconds": 0, "preconditions": {"uid": meta["uid"]}})

    def _run(self, node: Object) -> None:
        if self._phase in ("Succeeded", "Failed"):
            return
        if time.monotonic() > self._refresh_at:
            volumes = self.object["spec"].get("volumes", ())
            self._volumes = {volume["name"]: self._mount(volume, node) for volume in volumes}
            self._refresh_at = time.monotonic() + REFRESH_SECONDS
        if self.container and not self.container.is_running:
            self._handle_exit(self.container.state())
        if self.container is None and self._phase in ("Pending", "Running") and time.monotonic() >= self._start_at:
            self._start()
        if self.container and self._current == len(self._specs) - 1:
            self._phase = "Running"
            self._statuses[-1]["ready"] = self._statuses[-1]["ready"] or self._is_ready()

    def _mount(self, volume: Object, node: Object) -> Path:
        """Returns the volume's folder. Raises NotAvailable, for example while its disk is attached elsewhere."""
        if "persistentVolumeClaim" not in volume:
            folder = self._folder / "volumes" / str(volume["name"])
            pod_inputs.write_volume(self._client, self.object, volume, folder)
            return folder
        if volume["name"] in self._volumes:
            return self._volumes[volume["name"]]
        name = volume["persistentVolumeClaim"]["claimName"]
        claim = pod_inputs.get(self._client, self.object, "persistentvolumeclaims", name)
        if attachment := disks.attachment(claim):
            self.attachments.add(attachment)
            if attachment not in (entry["name"] for entry in node["status"].get("volumesAttached", ())):
                raise NotAvailable(attachment)
        folder = self._machine.folder / "disks" / disks.volume_name(claim)
        folder.mkdir(parents=True, exist_ok=True)
        return folder

    def _start(self) -> None:
        spec, status = self._specs[self._current], self._statuses[self._current]
        self._listeners = services.listen_addresses(self._client, self.object)
        words = (*spec["command"], *spec.get("args", ()))
        command = [services.ANY_ADDRESS.sub(lambda found: self._listener(int(found[1])), word) for word in words]
        api = {"KUBERNETES_SERVICE_HOST": self._client.address, "KUBERNETES_SERVICE_PORT": str(self._client.port)}
        variables = api | pod_inputs.variables(self._client, self.object, spec)
        self.container = Container(self._folder / spec["name"], command, variables, self._mounts(spec))
        status["restartCount"] += bool(status["lastState"])
        status |= {"state": self.container.state(), "imageID": spec["image"]}

    def _mounts(self, spec: Object) -> Mounts:
        mounts: Mounts = {"/etc/hosts": (self._machine.folder / "hosts", True)}
        if spec["image"] in self._machine.images:
            mounts["/app"] = (self._machine.images[spec["image"]], True)
        for mount in spec.get("volumeMounts", ()):
            source = self._volumes[mount["name"]] / mount.get("subPath", "")
            if not source.exists():
                source.mkdir(parents=True)
            mounts[mount["mountPath"]] = (source, mount.get("readOnly", False))
        return mounts

    def _listener(self, port: int) -> str:
        return self._listeners.get(port, f"{self._address}:{port}")

    def _is_ready(self) -> bool:
        """Runs an HTTP readiness probe. Any other probe counts as passed."""
        spec = self._specs[-1]
        probe = spec.get("readinessProbe", {}).get("httpGet")
        if not probe or probe["scheme"] != "HTTP":
            return True
        named = {port.get("name"): port["containerPort"] for port in spec.get("ports", ())}
        address = self._listener(named.get(probe["port"], probe["port"]))
        with contextlib.closing(http.client.HTTPConnection(address, timeout=1)) as connection:
            try:
                connection.request("GET", probe["path"])
                return connection.getresponse().status == 200
            except OSError, http.client.HTTPException:
                return False

    def _handle_exit(self, state: Object) -> None:
        self.container = None
        status = self._statuses[self._current]
        status |= {"state": state, "ready": False}
        has_failed = state["terminated"]["exitCode"] != 0
        policy = self.object["spec"]["restartPolicy"]
        if not has_failed and self._current < len(self._specs) - 1:
            self._current += 1
        elif policy == "Always" or (has_failed and policy == "OnFailure"):
            self._start_at = time.monotonic() + (BACK_OFF_SECONDS if status["restartCount"] else 0)
            status |= {"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": state}
        else:
            self._phase = "Failed" if has_failed else "Succeeded"

    def _report(self) -> None:
        containers = {"initContainerStatuses": self._statuses[:-1], "containerStatuses": self._statuses[-1:]}
        status = {"phase": self._phase, "startTime": self._start_time, **containers}
        if repr(status) == self._reported:
            return
        readiness = {"status": str(self._statuses[-1]["ready"]), "lastTransitionTime": now()}
        conditions = {entry["type"]: entry for entry in self.object["status"].get("conditions", ())}
        conditions |= {name: {"type": name, **readiness} for name in ("ContainersReady", "Ready")}
        version = {"resourceVersion": self.object["metadata"]["resourceVersion"]}  # others write conditions too
        patch = {"metadata": version, "status": status | {"conditions": list(conditions.values())}}
        if self._client.status("PATCH", f"{self._path}/status", patch) == 200:
            self._reported = repr(status)
