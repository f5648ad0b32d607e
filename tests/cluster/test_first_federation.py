"""The ten commands of the page "Your first federation", typed as they stand there, and then the author's first edit.

The hub is a real node with what `make release` has published, and has only an IP address. The test assigns that to the
load balancer, as a cloud would. Each hospital is an ordinary user with rootless podman and systemd, in a network
namespace that leads only to the hub's. The author builds with buildah. Only the two commands that install packages run
in this machine's network, to reach its index.
"""

import contextlib
import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import numpy as np
import pytest
import yaml
from clusters import running
from local_runs import run_locally
from process.harness import wait_for
from safetensors.numpy import load_file
from umbel_cluster.cluster import Cluster

from .people import PATIENCE, Terminal, assign_address, hospital, hub_machine, network_beside, write_rows
from .registry import Registry
from .two_clusters import ROOT

pytestmark = pytest.mark.cluster

PAGE = (ROOT / "docs/first-federation.md").read_text("utf-8")
HOSPITALS = ("hospital-a", "hospital-b", "hospital-c")
JOB = "/apis/umbel.dev/v1alpha1/namespaces/default/federatedjobs/study"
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


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as made:
        yield made


@pytest.fixture
def release(released: Registry) -> Registry:
    """A registry without a password. Its folder has the wheels in `dist`."""
    return released.without_password()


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
    hub = hub_machine(tmp_path, release, node, pip_install)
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
