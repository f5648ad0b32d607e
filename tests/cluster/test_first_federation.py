"""The ten commands of the page "Your first federation", typed as they stand there, and then the author's first edit.

The hub is a real node with what `make release` has published, and has only an IP address. The test assigns that to the
load balancer, as a cloud would. Each hospital is an ordinary user with rootless podman and systemd, in a network
namespace that leads only to the hub's. The author builds with buildah. Only the two commands that install packages run
in this machine's network, to reach its index.
"""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import engines
import numpy as np
import pytest
import yaml
from clusters import running
from local_runs import run_locally
from process.harness import wait_for
from safetensors.numpy import load_file
from umbel_cluster import pip
from umbel_cluster.cluster import Cluster
from umbel_cluster.tools import installed
from user_systemd import user_systemd

from .registry import Registry
from .two_clusters import ROOT

pytestmark = pytest.mark.cluster

PAGE = (ROOT / "docs/first-federation.md").read_text("utf-8")
HOSPITALS = ("hospital-a", "hospital-b", "hospital-c")
ADDRESS = "203.0.113.7"
JOB = "/apis/umbel.dev/v1alpha1/namespaces/default/federatedjobs/study"
PATIENCE = 900.0
SCRIPT = """\
import sys

import numpy as np

from umbel import script

rows = np.loadtxt(sys.argv[2], delimiter=",")
x, y = rows[:, :-1], rows[:, -1]
model = {"weight": np.zeros(x.shape[1])}
for _ in script.rounds(range(3), model, examples=len(rows)):
    model["weight"] -= 0.3 * (x * ((x * model["weight"]).sum(axis=1) - y)[:, None]).mean(axis=0)
    script.exchange()
    script.report(len(rows), loss=(((x * model["weight"]).sum(axis=1) - y) ** 2).mean())
"""


@dataclass(frozen=True)
class Terminal:
    """A person's shell. ``prefix``: enters that person's namespaces, and becomes that user."""

    folder: Path
    prefix: Sequence[str]
    variables: Mapping[str, str]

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


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as made:
        yield made


@pytest.fixture
def release(released: Registry) -> Registry:
    """A registry without a password. Its folder has the wheels in `dist`."""
    return released.without_password()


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
        index = {"UV_DEFAULT_INDEX": url} if (url := pip.configured().get("index-url")) else {}
        Terminal(home, user.prefix, variables | index | {"UV_CACHE_DIR": f"{home}/store/uv"}).type(install)
        walled = replace(user, as_root=[*user.as_root, network])
        with user_systemd(walled):
            yield Terminal(home, walled.prefix, variables)


def assign_address(node: Cluster, helm: subprocess.Popen[bytes]) -> None:
    path = "/api/v1/namespaces/umbel-system/services/umbel-entrance"
    wait_for(lambda: node.client.find(path) or helm.poll() is not None, "the entrance's Service", PATIENCE)
    status = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": ADDRESS}]}}})
    node.kubectl("patch", "service", "umbel-entrance", "-n", "umbel-system", "--subresource=status", "-p", status)


def write_rows(path: Path, seed: int) -> Path:
    x = np.random.default_rng(seed).normal(size=(20 + seed, 3))
    np.savetxt(path, np.column_stack([x, x @ [1.0, -2.0, 0.5]]), delimiter=",")
    return path


def by_umbel_run(study: Path, rows: Mapping[str, Path]) -> Path:
    """Returns the model. On one machine, the hospitals' datasets need different names."""
    job = yaml.safe_load((study / "job.yaml").read_text())
    job["spec"]["silos"] = [{"name": name, "dataset": name} for name in rows]
    (study / "local.yaml").write_text(yaml.safe_dump(job))
    data = [f"--data={name}={path}" for name, path in rows.items()]
    run_locally("run", study / "local.yaml", *data, "--out", study.parent / "local")
    return study.parent / "local/model.safetensors"


def test_ten_commands_give_the_model_of_umbel_run(
    release: Registry, stack: contextlib.ExitStack, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    lines = re.findall(r"^\$ ((?:.*\\\n)*.*)", PAGE, re.MULTILINE)
    pip_install, helm_install, check, invite, uv_install, join, new, submit, pending, approve = lines
    node = stack.enter_context(running("first"))
    let_kubelet_read_volumes(node)
    stack.enter_context(release.served_in(node))
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    for builder in ("docker", "podman"):  # `umbel submit` would prefer this machine's own to buildah
        (tmp_path / "venv/bin" / builder).symlink_to("/bin/false")
    variables = {name: value for name, value in release.environment.items() if os.environ.get(name) != value}
    variables |= {"PATH": f"{tmp_path}/venv/bin:{release.environment['PATH']}", "BUILDAH_ISOLATION": "chroot"}
    variables |= {"REGISTRY": f"{release.host}/fl", "WHEELS": f"{release.folder}/dist"}
    Terminal(tmp_path, (), variables).type(pip_install)
    hub = Terminal(tmp_path, node.inside([]), variables | {"KUBECONFIG": str(node.kubeconfig_inside)})
    with hub.meanwhile(helm_install) as helm:
        assign_address(node, helm)
    assert "the entrance, from this machine: good" in hub.type(check)

    rows = {name: write_rows(tmp_path / f"{name}.csv", number) for number, name in enumerate(HOSPITALS)}
    terminals = []
    for number, name in enumerate(HOSPITALS):
        hub.type(invite.replace("hospital-a", name))
        home = tmp_path_factory.mktemp("h")
        shutil.copy(tmp_path / f"{name}.bundle", home)
        network = stack.enter_context(network_beside(node, number))
        terminals.append(stack.enter_context(hospital(home, release, network, rows[name], uv_install)))
        assert "connected to the hub" in terminals[-1].type(join.replace("hospital-a", name))

    (study := tmp_path / "study").mkdir()
    (study / "train.py").write_text(SCRIPT)
    hub.type(new)
    write_rows(study / "sample.csv", 9)
    (silos,) = re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL)
    (study / "job.yaml").write_text((study / "job.yaml").read_text().partition("  silos:")[0] + silos)
    with hub.meanwhile(submit) as author:
        # Typing `pending` again and again would take a processor from the build, so the hospitals wait for the job.
        wait_for(lambda: node.client.find(JOB) or author.poll() is not None, "the job", PATIENCE)
        assert author.poll() is None, submit
        for terminal in terminals:
            wait_for(lambda: author.poll() is not None or "study" in terminal.type(pending), "the request", PATIENCE)  # noqa: B023
            terminal.type(approve)

    (run,) = (tmp_path / "runs").iterdir()
    assert "study" in (run / "report.html").read_text("utf-8")
    weight = load_file(run / "model.safetensors")["weight"]
    assert list(np.sign(weight)) == [1, -1, 1]
    assert weight.tobytes() == load_file(by_umbel_run(study, rows))["weight"].tobytes()
    check_that_an_edit_is_reviewed(node, release, hub, terminals)
    assert node.kubectl("get", "events", "--field-selector=type=Warning,involvedObject.name=study-server-0") == ""


def let_kubelet_read_volumes(node: Cluster) -> None:
    """Removes a race in Kubernetes that can give any healthy pod a FailedMount warning.

    The kubelet may read a pod's volumes only once the Node authorizer has seen that pod. If the kubelet asks first, it
    is refused, warns, and tries again. With this role it is never refused. A missing volume still gives a warning.
    """
    node.kubectl("create", "role", "volumes", "--verb=get,list,watch", "--resource=configmaps,secrets,pvc")
    node.kubectl("create", "rolebinding", "volumes", "--role=volumes", "--group=system:nodes")


def check_that_an_edit_is_reviewed(
    node: Cluster, release: Registry, hub: Terminal, hospitals: Sequence[Terminal]
) -> None:
    """The author changes one line. Each hospital hears of it by the manual's line for cron, reads it, and approves."""

    def count_pushed_bytes() -> int:
        return sum(blob.stat().st_size for blob in (release.folder / "blobs").rglob("data"))

    def is_replaced() -> bool:
        return (node.client.find(JOB) or first)["metadata"]["uid"] != first["metadata"]["uid"]

    first, pushed = node.client.find(JOB), count_pushed_bytes()
    (mail,) = re.findall(r"^\*/10 \* \* \* \* (.*)", (ROOT / "docs/silo/approve.md").read_text("utf-8"), re.MULTILINE)
    assert hospitals[0].type(f"{mail} 2>&1") == ""
    (hub.folder / "study/train.py").write_text(SCRIPT.replace("0.3", "0.2"))
    with hub.meanwhile("umbel submit study --out runs/edited") as author:
        wait_for(lambda: is_replaced() or author.poll() is not None, "the edited job", PATIENCE)
        for terminal in hospitals:
            wait_for(lambda: author.poll() is not None or "study" in terminal.type(mail), "the mail", PATIENCE)  # noqa: B023
            shown = terminal.type("umbel agent diff study")
            assert re.findall(r"^([-+]) .* -= (\S+)", shown, re.MULTILINE) == [("-", "0.3"), ("+", "0.2")], shown
            terminal.type("umbel agent approve study")
    assert count_pushed_bytes() - pushed < 1e6
    models = (hub.folder / "runs").glob("*/model.safetensors")
    assert len({load_file(model)["weight"].tobytes() for model in models}) == 2
