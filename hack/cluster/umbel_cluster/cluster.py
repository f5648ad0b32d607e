"""The public interface of a cluster: `up`, `down`, and the operations on a running one."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from . import cgroups, layout, linux, network, plane, removal, supervisor
from .layout import Layout
from .node import import_image, run_ctr
from .pki import Authority
from .ports import free_port
from .processes import mortal, until
from .tools import ClusterError, built, installed


class Cluster:
    def __init__(self, of: Layout) -> None:
        self._layout = of
        self.name = of.name
        self.folder = of.folder
        self.node = of.node
        self.node_ip = of.node_ip
        self.kubeconfig = of.kubeconfig  # for use on the host
        self.kubeconfig_inside = of.kubeconfig_inside  # for use in the network of this or any other cluster
        self.client = plane.administrator(Authority(of.folder / "plane/pki"), "127.0.0.1", of.port)
        self._first = int((of.folder / "first.pid").read_text())

    @property
    def registry(self) -> str:
        """The host and port of the cluster's registry, which speaks plain HTTP."""
        return self._layout.registry

    def kubectl(self, *args: str, input: str | None = None, seconds: float = 120) -> str:
        return plane.kubectl(self.kubeconfig, *args, input=input, seconds=seconds)

    def inside(self, argv: list[str]) -> list[str]:
        """Wraps a command to run in the cluster's network, where it reaches pods, Services and NodePorts."""
        return network.enter(self._first, argv)

    def popen(self, argv: list[str], **options: Any) -> subprocess.Popen[Any]:
        """Starts a process in the cluster's network. It dies with the calling thread."""
        return subprocess.Popen(self.inside(mortal([str(arg) for arg in argv])), **options)

    def listen(self, port: int) -> socket.socket:
        """Returns a socket at the node's address, by which a process on the host can serve the cluster's pods."""

        def inside() -> socket.socket:
            linux.enter_network(self._first)
            return socket.create_server((self.node_ip, port))

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(inside).result()

    def cut_off(self) -> None:
        """Removes the links to all other clusters."""
        network.disconnect(self._first)

    def enforce_policies(self) -> None:
        """Enforces NetworkPolicies from now on. The rules last as long as the cluster."""
        command = [built("policies") / "policies", self.kubeconfig_inside, self.node, self._layout.services]
        self._ask("add", "policies", *map(str, command))

    def forward(self, address: str, port: int, proxy_for: str = "") -> int:
        """Returns a port of the host's loopback that leads to an address in the cluster, for as long as that runs.
        With ``proxy_for``, the address's host name, the port is an HTTPS proxy."""
        note = self.folder / f"forwarded-{address}-{port}{proxy_for}"
        if not note.exists():
            # In the cluster's process namespace, the forwarder is killed together with everything else.
            enter = [installed("nsenter"), f"--target={self._first}", "--net", "--pid", "--"]
            with socket.create_server(("127.0.0.1", free_port())) as listener:
                forward = [sys.executable, "-m", "umbel_cluster.forward", str(listener.fileno()), address, str(port)]
                process = _detached([*enter, *forward, proxy_for], listener.fileno(), stderr=subprocess.DEVNULL)
                process.returncode = 0  # as in `up`
                note.write_text(str(listener.getsockname()[1]))
        return int(note.read_text())

    def kill(self, component: str, signum: int = signal.SIGKILL) -> None:
        """Kills a component and waits until it is gone. The folder `logs` shows the names of the components."""
        self._ask("kill", component, signum)

    def start(self, component: str) -> None:
        """Starts a component. Only the API server is awaited until it is ready."""
        self._ask("start", component)

    def ctr(self, *args: str) -> str:
        return run_ctr(self._layout, *args)

    def import_image(self, archive: Path) -> None:
        import_image(self._layout, archive)

    def trust_registry(self, host: str, ca: Path) -> None:
        """Lets the node pull from ``host``, whose certificate ``ca`` has signed."""
        folder, url = self._layout.registries / host, f"https://{host}"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "ca.crt").write_bytes(ca.read_bytes())
        (folder / "hosts.toml").write_text(f'server = "{url}"\n[host."{url}"]\nca = "{folder}/ca.crt"\n')

    def remove_image(self, name: str) -> None:
        """Removes an image under all its names, so that the next pod has to pull it."""
        rows = [row.split() for row in self.ctr("images", "list").splitlines()[1:]]
        (digest,) = (row[2] for row in rows if row[0] == name)
        self.ctr("images", "remove", *(row[0] for row in rows if row[2] == digest))

    def processes(self, namespace: str, pod: str, container: str | None = None) -> list[int]:
        """Returns the host PIDs of a pod's container, by default of the first one."""
        found = json.loads(self.kubectl("get", "pod", pod, "-n", namespace, "-o", "json"))
        for status in found["status"].get("containerStatuses", []):
            if container in (None, status["name"]) and status.get("containerID"):
                return cgroups.of_container(self._layout.cgroup, status["containerID"].partition("://")[2])
        return []

    def _ask(self, *command: object) -> Any:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(self._layout.control))
            with connection.makefile("rw") as stream:
                stream.write(json.dumps(command) + "\n")
                stream.flush()
                answer = json.loads(stream.readline() or '{"error": "the cluster is gone"}')
        if "error" in answer:
            raise ClusterError(answer["error"])
        return answer["result"]


def up(name: str) -> Cluster:
    """Returns a ready cluster, and starts it unless it is running. See also `supervisor.OWNER`."""
    if os.geteuid() != 0:
        raise ClusterError("a Kubernetes node needs root: sudo make cluster")
    for needed in ("kubernetes", "coredns"):
        built(needed)
    with supervisor.locked():
        found = layout.load(name)
        own = found if found and supervisor.alive(found) else _new(name)
        reading, process = (None, None) if own is found else _supervised(own)
    if reading is None or process is None:
        until(lambda: (own.folder / "ready").exists() or not supervisor.alive(own), f"{name} ready", 180)
        return Cluster(own)
    with os.fdopen(reading) as answer:
        said = json.loads(answer.readline() or '{"error": "its supervisor ended"}')
    if "error" in said:
        down(name)
        raise ClusterError(f"{name} cannot be started: {said['error']}\nlogs: {layout.failed(name)}")
    process.returncode = 0  # the supervisor outlives this process; this avoids Python's ResourceWarning
    return Cluster(own)


def _new(name: str) -> Layout:
    """Removes every cluster whose supervisor was killed, then saves and returns a new layout."""
    for dead in layout.every():
        if not supervisor.alive(dead):
            _remove(dead.name)
    _remove(name)
    own = Layout(name, layout.free_number(), free_port())
    own.save()
    return own


def _supervised(own: Layout) -> tuple[int, subprocess.Popen[bytes]]:
    """Starts the cluster's supervisor. Returns the descriptor on which it answers, and its process."""
    reading, writing = os.pipe()
    serve = [sys.executable, "-m", "umbel_cluster", "serve", own.name, str(writing)]
    process = _detached(serve, writing)
    os.close(writing)
    until(lambda: supervisor.alive(own) or process.poll() is not None, f"{own.name}'s supervisor", 20)
    return reading, process


def _detached(argv: list[str], descriptor: int, stderr: int | None = None) -> subprocess.Popen[bytes]:
    """Starts a module of this package in a session of its own, and passes it one descriptor."""
    return subprocess.Popen(
        argv,
        cwd="/",
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[1])},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=stderr,
        start_new_session=True,
        pass_fds=[descriptor],
    )


def down(name: str) -> bool:
    """Stops the cluster and removes every trace of it. Returns whether it existed."""
    found, there = layout.load(name), layout.folder(name).exists()
    with contextlib.suppress(ProcessLookupError, FileNotFoundError):
        if found and supervisor.alive(found):
            os.kill(int((found.folder / "supervisor.pid").read_text()), signal.SIGTERM)
            until(lambda: not supervisor.alive(found), f"the end of {name}", 60)
    _remove(name)
    return there


def _remove(name: str) -> None:
    """Cleans up after a supervisor that was killed. The kernel has already ended the cluster's processes."""
    cgroups.remove(f"umbel-{name}")
    removal.remove(layout.folder(name))
