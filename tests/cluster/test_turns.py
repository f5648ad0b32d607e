"""A job waits for its silos and takes its turn, and its author, who has no other rights, sees what went wrong."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import yaml
from umbel_cluster import archives, charts, images

from .two_clusters import PATIENCE, SILOS, TROUBLED, UMBEL, Federation, Job

pytestmark = pytest.mark.cluster

ROLES = "--show-only=templates/user-roles.yaml"
RAISES = next(n for n, line in enumerate((TROUBLED / "troubled.py").read_text().splitlines(), 1) if "raise R" in line)


@pytest.fixture
def author(federation: Federation, tmp_path: Path) -> Iterator[Path]:
    """The kubeconfig of a user who has only the role umbel-job-author, in one namespace."""
    hub, path = federation.hub, tmp_path / "author.kubeconfig"
    roles = json.dumps({"apiVersion": "v1", "kind": "List", "items": charts.rendered(charts.HUB, ROLES)})
    hub.kubectl("apply", "-f", "-", input=roles)
    try:
        hub.kubectl("create", "serviceaccount", "author")
        hub.kubectl(
            "create", "rolebinding", "author", "--clusterrole=umbel-job-author", "--serviceaccount=default:author"
        )
        config = yaml.safe_load(Path(hub.kubeconfig).read_text())
        config["users"][0]["user"] = {"token": hub.kubectl("create", "token", "author").strip()}
        path.write_text(yaml.safe_dump(config))
        yield path
    finally:
        hub.kubectl("delete", "rolebinding,serviceaccount", "author", "--ignore-not-found")
        hub.kubectl("delete", "-f", "-", input=roles)


def said(kubeconfig: Path, *words: str) -> str:
    done = subprocess.run([UMBEL, *words, "--kubeconfig", kubeconfig], capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def state(job: Job) -> str:
    return str(job.condition("Progressing").get("reason"))


def test_a_job_waits_for_an_approval_and_shows_where_that_silos_code_failed(
    federation: Federation, troubled: str, author: Path
) -> None:
    _, image = archives.named(images.example(TROUBLED))  # an approval needs the digest
    app = {"image": image, "client": "troubled:app", "config": {"fails": "silo-4", "pause": 0.01}}
    careful = {"policy": {"approval": "Manual", "images": ["registry.local/*"], "shareExceptions": True}}
    with (
        federation.sites({"silo-4": careful}),
        federation.job("patient", app=app, rounds={"total": 5, "quorum": 3, "gatherSeconds": 300}) as job,
    ):
        job.until(lambda j: j.condition("ServerReady").get("reason") == "WaitingForApproval", "its server is gone")
        assert "waits for the approval of silo-4" in said(author, "status", "patient")
        assert not [pod for silo in SILOS for pod in job.client_pods(silo)]
        federation.ask_agent("silo-4", "pending")
        federation.ask_agent("silo-4", "approve", "patient")
        shown = said(author, "status", "patient", "--wait")
        assert f"silo-4  Ended  None    Code: RuntimeError in troubled.py, line {RAISES}" in shown
        assert "silo-3  Ended  All" in shown
        assert "as the job says" not in json.dumps(job.get()), "an exception's message stays in the silo"
        assert job.status["silos"]["summary"] == "3/4"
        events = federation.hub.kubectl("get", "events", "--field-selector=involvedObject.name=patient,type=Warning")
        assert "SilosFailing" in events
        assert "SilosMissing" in events
        assert "Complete" in said(author, "logs", "patient")


@contextmanager
def one_card_each(federation: Federation, silos: tuple[str, ...]) -> Iterator[None]:
    """Gives each silo one device, as an extended resource of its node."""

    def patch(operation: dict[str, str]) -> None:
        for silo in silos:
            cluster = federation.cluster_of(silo)
            body = json.dumps([{**operation, "path": f"/status/capacity/example.com~1{silo}"}])
            node = cluster.kubectl("get", "node", "-o", "name").strip()
            cluster.kubectl("patch", node, "--subresource=status", "--type=json", "-p", body)

    patch({"op": "add", "value": "1"})
    try:
        # The scheduler goes by what is allocatable, which the kubelet updates later. Until then no job would find room.
        for silo in silos:
            allocatable = f"--for=jsonpath={{.status.allocatable.example\\.com/{silo}}}=1"
            federation.cluster_of(silo).kubectl("wait", "node", "--all", allocatable, "--timeout=100s")
        yield
    finally:
        patch({"op": "remove"})


def test_three_jobs_share_silos_with_one_device_each(federation: Federation, troubled: str) -> None:
    names = SILOS[:3]
    silos = [
        {"name": name, "dataset": f"digits-{n}-of-10", "resources": {"limits": {f"example.com/{name}": "1"}}}
        for n, name in enumerate(names, 1)
    ]
    app = {"image": troubled, "client": "troubled:app", "config": {"pause": 0.01}}
    with one_card_each(federation, names), ExitStack() as stack:
        jobs = [
            stack.enter_context(federation.job(f"turn-{n}", app=app, silos=silos, rounds={"total": 2})) for n in "abc"
        ]
        jobs[-1].until(lambda j: state(j) == "WaitingForTurn", "the youngest waits")
        for job in jobs:
            job.until_complete()
            assert [row["rounds"] for row in job.status["silos"]["rows"]] == ["All"] * 3
        assert jobs == sorted(jobs, key=lambda job: job.status["completionTime"])
