"""Installed, tried, upgraded, rolled back and removed, on a real node, with nothing but Helm."""

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from cluster.two_clusters import TROUBLED
from clusters import borrowed
from released.releases import RELEASES, taken_from
from umbel_cluster import charts, images
from umbel_cluster.cluster import Cluster
from umbel_cluster.tools import ClusterError

from .conftest import ROOT
from .installed import HUB, SILOS, SYSTEM, Installed, at_once
from .terminal import Terminal

pytestmark = pytest.mark.cluster

KEEPING = "--reset-then-reuse-values"  # as docs/upgrading.md has it
NAMESPACED = "all,secret,configmap,serviceaccount,role,rolebinding,networkpolicy,lease,pvc"
BY_KUBERNETES = {"ConfigMap/kube-root-ca.crt", "ServiceAccount/default"}


@pytest.fixture(scope="module")
def node(cluster_a: Cluster) -> Iterator[Cluster]:
    with borrowed(cluster_a, ROOT / "examples/digits", TROUBLED):
        yield cluster_a


@pytest.fixture(scope="module")
def whole(node: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Installed:
    """A hub and three silos, as the last release has installed them."""
    folder = tmp_path_factory.mktemp("installed")
    made, released = Installed(node, folder), last_release(folder)
    version = yaml.safe_load((released / "helm/umbel-hub/Chart.yaml").read_text())["appVersion"]
    assert version != images.VERSION, "the release's image would replace this tree's; raise the project's version"
    node.import_image(images.earlier_control(released, version))
    made.install_hub(chart=released / "helm/umbel-hub")
    at_once(lambda silo: made.install_silo(silo, chart=released / "helm/umbel-silo"))
    return made


def last_release(folder: Path) -> Path:
    """Returns the sources of the last release."""
    sources = folder / "release"
    sources.mkdir()
    for part in ("helm", "runtime", "operator", "pyproject.toml", "README.md", "LICENSE"):
        taken_from(RELEASES[-1], part, sources)
    return sources


@pytest.fixture
def installed(whole: Installed) -> Installed:
    """A hub and three silos; what a test has rolled back or removed of them is installed again."""
    version = yaml.safe_load((charts.HUB / "Chart.yaml").read_text())["appVersion"]
    releases = json.loads(whole.helm("list", "--all-namespaces", "--deployed", "--output=json"))
    current = {release["namespace"] for release in releases if release["app_version"] == version}
    if SYSTEM not in current:
        whole.install_hub("--reset-values")
    if missing := [silo for silo in SILOS if silo not in current]:
        at_once(whole.install_silo, missing)
    return whole


@pytest.fixture
def running(installed: Installed) -> Installed:
    """The same, with a job `long` that has closed a round. The last three tests share it."""
    installed.apply_endless_job("long")
    installed.until(lambda: installed.round("long") >= 2, "a second round")
    return installed


def test_a_job_goes_on_through_an_upgrade_and_a_rollback(whole: Installed) -> None:
    """From the last release to this tree, with other values, and back."""
    whole.apply_endless_job("long")
    whole.until(lambda: whole.round("long") >= 2, "a second round")
    server, operator = _uid(whole, "default", "umbel.dev/job=long"), _uid(whole, SYSTEM, OPERATOR)
    pods = _restarts(whole, "long")
    assert len(pods) == 1 + len(SILOS)
    whole.install_hub(KEEPING, "--set=podAnnotations.some=changed")
    at_once(lambda silo: whole.install_silo(silo, KEEPING, "--set=site.state.size=2Gi"))
    assert _uid(whole, SYSTEM, OPERATOR) != operator, "the operator is another pod"
    upgraded = whole.round("long")
    whole.until(lambda: whole.round("long") > upgraded + 1, "rounds after the upgrade")
    assert _restarts(whole, "long") == pods, "neither the server nor a client has restarted"
    assert images.CONTROL in whole.kubectl("get", "pod", "-n", SYSTEM, "-l", OPERATOR, "-o", "jsonpath={..image}")
    at_once(lambda silo: whole.helm("rollback", "umbel-silo", "-n", silo, "--wait"))
    whole.helm("rollback", HUB, "-n", SYSTEM, "--wait")
    after = whole.round("long")
    whole.until(lambda: whole.round("long") > after + 1, "rounds after the rollback")
    assert _uid(whole, "default", "umbel.dev/job=long") == server, "the server was never touched"
    assert whole.condition("long", "Failed").get("status") != "True"
    whole.kubectl("delete", "fj", "--all", "--wait=true", "--timeout=120s")


def test_a_job_runs_to_complete_and_the_charts_test_themselves(installed: Installed) -> None:
    installed.apply_job("digits", 5)
    ended = installed.until(
        lambda: next(
            (t for t in ("Complete", "Failed") if installed.condition("digits", t).get("status") == "True"), None
        ),
        "the end of the job",
    )
    assert ended == "Complete", installed.condition("digits", "Failed")
    said = installed.helm("test", HUB, "-n", SYSTEM, "--logs")
    assert "a job that is wrong: good" in said
    assert "Complete: 3 rounds" in said
    said = installed.helm("test", "umbel-silo", "-n", SILOS[0], "--logs")
    assert "joining: good" in said
    assert "the hub: good" in said
    assert "the policy: good" in said
    installed.kubectl("delete", "fj", "--all", "--wait=true", "--timeout=120s")


def test_a_misconfigured_silo_fails_its_test_and_is_uninstalled(installed: Installed) -> None:
    more = ["--set-json=site.policy.images=[]", "--set=site.datasets.scans.volumeClaim=not-there"]
    installed.install_silo(SILOS[2], *more)
    with pytest.raises(ClusterError):
        installed.helm("test", "umbel-silo", "-n", SILOS[2])
    said = installed.kubectl("logs", "umbel-silo-agent-test", "-n", SILOS[2])
    assert "the policy: allows no image" in said
    assert f"there is no PersistentVolumeClaim not-there in namespace {SILOS[2]}" in said
    assert "the hub: good" in said
    states = {f"PersistentVolumeClaim/{pvc['metadata']['name']}" for pvc in installed.items("pvc", "-n", SILOS[2])}
    installed.helm("uninstall", "umbel-silo", "-n", SILOS[2])
    states |= _audit_record(installed, SILOS[2])
    _left(installed, SILOS[2], {*states, "Pod/umbel-silo-agent-test"})  # for its log
    installed.kubectl("delete", "pod,job", "-n", SILOS[2], "-l", "app.kubernetes.io/instance=umbel-silo")
    _left(installed, SILOS[2], states)


def test_a_second_hub_is_refused_before_anything_is_made(installed: Installed) -> None:
    with pytest.raises(ClusterError, match=f"already has a hub: release {HUB} in namespace {SYSTEM}"):
        installed.helm("install", "other", charts.HUB, "-n", "elsewhere", "--create-namespace")
    assert not installed.items("deploy", "-n", "elsewhere")


def test_the_runbooks_commands_show_something_and_do_no_harm(running: Installed, tmp_path: Path) -> None:
    """Those that change silos, models or the CA have tests of their own. One deletes the server's pod, and another
    restarts the operator, so they come last."""
    runbooks = "".join(page.read_text() for page in sorted((ROOT / "docs/runbooks").iterdir()))
    found = set(re.findall(r"`(kubectl [^`]+|umbel (?:hub status|model (?:get|logs|ls))[^`]*)`", runbooks))
    of_the_entrance = f"kubectl -n {SYSTEM} logs -l app.kubernetes.io/name=umbel-entrance --prefix --tail=100"
    found.remove(of_the_entrance)  # this hub has none
    found.remove(f"kubectl -n {SYSTEM} logs deploy/umbel-operator --previous")  # this operator has not restarted
    terminal = Terminal(tmp_path, running.node.name, {**os.environ, "KUBECONFIG": str(running.node.kubeconfig)})
    commands = sorted(found, key=lambda command: (" delete " in command or " restart " in command, command))
    assert commands[-1] == "kubectl delete pod JOB-server-0"
    for command in commands:
        assert terminal.run(command.replace("JOB", "long")).strip(), command
    before = running.round("long")
    running.until(lambda: running.round("long") > before + 1, "more rounds")


def test_uninstalled_with_jobs_kept(running: Installed) -> None:
    """The job's server stops, nothing waits for an operator, and another hub takes the job up again."""
    running.helm("uninstall", HUB, "-n", SYSTEM)
    _left(running, SYSTEM, {"Secret/umbel-ca"})
    _no_right_is_left(running)
    assert not running.job("long")["metadata"].get("finalizers")
    (server,) = running.items("sts", "-l", "umbel.dev/job=long")
    assert server["spec"]["replicas"] == 0
    with pytest.raises(ClusterError, match=r"belong to release umbel in namespace umbel-system\. Transfer them"):
        running.helm("install", "other", charts.HUB, "-n", "elsewhere", "--create-namespace")
    reached = running.round("long")
    running.install_hub()
    running.until(lambda: running.round("long") > reached + 1, "further rounds under another hub")


def test_uninstalled_with_everything(running: Installed) -> None:
    """Nothing is left but what was asked to stay: the model, the clients' state, and the silos' audit records."""
    running.install_hub("--set=crds.keep=false")
    running.helm("uninstall", HUB, "-n", SYSTEM)
    # Helm does not wait for the API server, which removes a deleted definition in the background.
    running.until(lambda: not running.names("crd", "-l", "app.kubernetes.io/part-of=umbel"), "no definition")
    _left(running, SYSTEM, set())
    _no_right_is_left(running)
    assert not running.items("ns", "-l", "umbel.dev/silo")
    left = running.items("sts,svc,cm,secret,sa,netpol,pvc", "-l", "app.kubernetes.io/managed-by=umbel")
    assert {item["kind"] for item in left} == {"PersistentVolumeClaim"}, "model volumes are retained"
    at_once(lambda silo: running.helm("uninstall", "umbel-silo", "-n", silo))
    for silo in SILOS:
        states = running.items("pvc", "-n", silo)
        assert all(state["metadata"]["labels"]["umbel.dev/retained"] == "true" for state in states)
        record = _audit_record(running, silo)
        assert f"Secret/umbel-audit-{silo}.1" in record
        _left(running, silo, record | {f"PersistentVolumeClaim/{state['metadata']['name']}" for state in states})
    with pytest.raises(ClusterError, match=r"the cluster has no CustomResourceDefinition federatedjobs\.umbel\.dev"):
        running.helm("install", HUB, charts.HUB, "-n", SYSTEM, "--set=crds.enabled=false")


OPERATOR = "app.kubernetes.io/name=umbel-operator"


def _uid(installed: Installed, namespace: str, selector: str) -> str:
    def living() -> list[str]:
        found = installed.items("pod", "-n", namespace, "-l", selector)
        return [pod["metadata"]["uid"] for pod in found if "deletionTimestamp" not in pod["metadata"]]

    (uid,) = installed.until(lambda: found if len(found := living()) == 1 else None, f"one pod of {selector}")
    return uid


def _restarts(installed: Installed, job: str) -> dict[str, int]:
    """Returns the number of restarts of each of the job's pods, by its uid."""
    pods = installed.items("pod", "-A", "-l", f"umbel.dev/job={job}")
    return {
        pod["metadata"]["uid"]: sum(status["restartCount"] for status in pod["status"].get("containerStatuses", ()))
        for pod in pods
    }


def _audit_record(installed: Installed, silo: str) -> set[str]:
    found = installed.items("secret", "-n", silo, "-l", "umbel.dev/audit-record")
    return {f"Secret/{secret['metadata']['name']}" for secret in found}


def _left(installed: Installed, namespace: str, wanted: set[str]) -> None:
    """Hooks' pods go in the background."""
    left: set[str] = set()

    def only_that() -> bool:
        nonlocal left
        left = installed.names(NAMESPACED, "-n", namespace) - BY_KUBERNETES
        return left == wanted

    installed.until(only_that, f"nothing left in {namespace} but {wanted}")


def _no_right_is_left(installed: Installed) -> None:
    rights = installed.names("clusterrole,clusterrolebinding")
    assert not {name for name in rights if "umbel" in name}
