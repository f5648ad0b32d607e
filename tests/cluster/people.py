"""The machines at which a hub's administrator and the hospitals' administrators type the manual's commands."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import engines
import numpy as np
from process.harness import wait_for
from umbel_cluster import pip
from umbel_cluster.cluster import Cluster
from umbel_cluster.tools import built, installed
from user_systemd import user_systemd

from .registry import Registry
from .two_clusters import ROOT

ADDRESS = "203.0.113.7"
PATIENCE = 900.0


@dataclass(frozen=True)
class Terminal:
    """A person's shell.

    Attributes:
        prefix: Enters that person's namespaces, and becomes that user.
        online_prefix: The same, but stays in this machine's network, which reaches the package index.
    """

    folder: Path
    prefix: Sequence[str]
    variables: Mapping[str, str]
    online_prefix: Sequence[str] = ()

    @property
    def online(self) -> Terminal:
        return replace(self, prefix=self.online_prefix)

    def command(self, line: str) -> list[str]:
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        return [*self.prefix, "env", f"--chdir={self.folder}", *variables, "bash", "-ec", line]

    def type(self, line: str) -> str:
        done = subprocess.run(self.command(line), input="", capture_output=True, text=True, timeout=PATIENCE)
        assert done.returncode == 0, f"$ {line}\n{done.stdout}{done.stderr}"
        return done.stdout

    @contextlib.contextmanager
    def meanwhile(self, line: str) -> Iterator[subprocess.Popen[bytes]]:
        """Types a command that waits for something, which the block does. Then awaits its success."""
        with subprocess.Popen(self.command(line), stdin=subprocess.DEVNULL) as process:
            try:
                yield process
                assert process.wait(PATIENCE) == 0, line
            finally:
                process.kill()


def hub_machine(folder: Path, release: Registry, node: Cluster, install: str) -> Terminal:
    """Returns the terminal of the hub's administrator, who has typed ``install`` in a new virtual environment."""
    subprocess.run([sys.executable, "-m", "venv", folder / "venv"], check=True)
    for builder in ("docker", "podman"):  # `umbel submit` would prefer this machine's own to buildah
        (folder / "venv/bin" / builder).symlink_to("/bin/false")
    variables = {name: value for name, value in release.environment.items() if os.environ.get(name) != value}
    variables |= {"PATH": f"{folder}/venv/bin:{built('kubernetes')}:{release.environment['PATH']}"}
    variables |= {"BUILDAH_ISOLATION": "chroot", "REGISTRY": f"{release.host}/fl", "WHEELS": f"{release.folder}/dist"}
    Terminal(folder, (), variables).type(install)
    return Terminal(folder, node.inside([]), variables | {"KUBECONFIG": str(node.kubeconfig_inside)})


@contextlib.contextmanager
def network_beside(node: Cluster, number: int) -> Iterator[str]:
    """Yields nsenter's option for a new network namespace, which has a route to the load balancer and no other."""
    there, here = f"198.51.100.{2 * number}", f"198.51.100.{2 * number + 1}"
    hold = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(hold, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        holder.stdout.readline()
        option, ip = f"--net=/proc/{holder.pid}/ns/net", [installed("ip"), "-batch", "-"]
        at_hub = f"link add h{number} type veth peer name hub netns {holder.pid}\n"
        at_hub += f"address add {there}/31 dev h{number}\nlink set h{number} up\n"
        subprocess.run(node.inside(ip), input=at_hub, text=True, check=True)
        inside = f"link set lo up\naddress add {here}/31 dev hub\nlink set hub up\nroute add {ADDRESS} via {there}\n"
        subprocess.run(["nsenter", option, *ip], input=inside, text=True, check=True)
        yield option


@contextlib.contextmanager
def hospital(home: Path, release: Registry, network: str, rows: Path, install: str) -> Iterator[Terminal]:
    """Yields the terminal of a hospital's administrator, who has typed the command ``install``."""
    shutil.copytree(release.folder / "dist", home / "wheels")
    shutil.copy(ROOT / ".venv/bin/uv", home)
    (home / "python3").symlink_to(Path(sys.executable).resolve())  # or uv would download one
    (trusted := home / ".config/containers/certs.d" / release.host).mkdir(parents=True)
    shutil.copy(release.folder / "trusted/crt", trusted / "ca.crt")
    with engines.rootless_podman(home) as (_, user), release.served_by(["nsenter", network], home.name):
        for folder in ("/run", "/srv"):
            subprocess.run([*user.as_root, "mount", "--types=tmpfs", "--options=mode=755", "tmpfs", folder], check=True)
        subprocess.run([*user.as_root, "install", "--mode=644", rows, "/srv/rows.csv"], check=True)
        path = f"{home}/.local/bin:{home}:/usr/bin:/bin"
        variables = {"PATH": path, "REGISTRY": f"{release.host}/fl", "WHEELS": f"{home}/wheels"}
        variables |= {"UV_DEFAULT_INDEX": url} if (url := pip.configured().get("index-url")) else {}
        walled = replace(user, as_root=[*user.as_root, network])
        terminal = Terminal(home, walled.prefix, variables | {"UV_CACHE_DIR": f"{home}/store/uv"}, user.prefix)
        terminal.online.type(install)
        with user_systemd(walled):
            yield terminal


def assign_address(node: Cluster, helm: subprocess.Popen[bytes]) -> None:
    path = "/api/v1/namespaces/umbel-system/services/umbel-entrance"
    wait_for(lambda: node.client.find(path) or helm.poll() is not None, "the entrance's Service", PATIENCE)
    status = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": ADDRESS}]}}})
    node.kubectl("patch", "service", "umbel-entrance", "-n", "umbel-system", "--subresource=status", "-p", status)


def write_rows(path: Path, seed: int) -> Path:
    x = np.random.default_rng(seed).normal(size=(20 + seed, 3))
    np.savetxt(path, np.column_stack([x, x @ [1.0, -2.0, 0.5]]), delimiter=",")
    return path
