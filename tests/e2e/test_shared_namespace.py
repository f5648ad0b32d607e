"""Two authors submit several times in one namespace, a hospital requests a change, and everybody frees the space.

The API server, the operator, the agents, buildah and the registry with its garbage collector are real, and the hospital
runs each image with podman. There is no node, so servers run as processes, and their volumes are folders.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from unittest.mock import patch

import engines
import pytest
import yaml
from commands import umbel
from umbel_cluster import images

from umbel import Job
from umbel.job import load
from umbel.status import silos as silo_rows
from umbel_operator.cli.submit.as_run import JobAsRun
from umbel_operator.kube import volume_reader

from .backend import CODE
from .hub_with_agents import HubWithAgents, hub_without_silos
from .server_pods import DEFAULT, read_volume_folder
from .table import POLICY

pytestmark = [pytest.mark.api, pytest.mark.process, pytest.mark.timeout(1800)]  # it waits for the client image

HOSPITAL = "east"
CLINIC = "north"
SAME_IMAGE = "This is the same image that was denied"


@dataclass
class Consortium:
    """A hub with two silos and two authors. Each author has a kubeconfig, and a job folder named after them."""

    hub: HubWithAgents
    registry: engines.Registry
    podman: str

    def run_as(self, author: str, *words: str, fails: bool = False) -> str:
        return umbel(*words, f"--kubeconfig={self.hub.folder / author}", fails=fails)

    def submit(self, author: str, version: str, *options: str, out: str = "") -> str:
        """Edits the code, submits it, and stops waiting. Returns the job's uid once the hospital has been asked."""
        Path(author, "version.py").write_text(f"VERSION = {version!r}\n")
        with patch.object(JobAsRun, "show", side_effect=KeyboardInterrupt):
            output = self.run_as(author, "submit", author, f"--out={out or version}", *options, fails=True)
        assert "Stopped waiting" in output, output
        self.registry.collect_untagged()
        self.hub.name = load(Path(author, "job.yaml")).metadata.name
        self.hub.until(lambda: self.hospital_state() == silo_rows.APPROVAL_PENDING, "the request")
        return self.hub.job()["metadata"]["uid"]

    def approve_and_fetch(self, author: str, version: str) -> None:
        self.hub.ask_agent(HOSPITAL, "approve", self.hub.name)
        assert "2/2 updates" in self.run_as(author, "submit", f"--resume={version}")

    def request_changes(self) -> None:
        self.hub.ask_agent(HOSPITAL, "deny", self.hub.name, "--until-changed")
        self.hub.until(lambda: self.hospital_state() == silo_rows.DENIED, "the denial")

    def silo_models(self, silo: str) -> set[Path]:
        return set((self.hub.folder / silo).rglob("*.safetensors"))

    def hospital_state(self) -> str | None:
        return {row.name: row.state for row in silo_rows.read_all(self.hub.job().get("status"))}.get(HOSPITAL)

    def jobs_with_volumes(self) -> set[str]:
        claims = [claim["metadata"] for claim in self.hub.api.client.listed(f"{DEFAULT}/persistentvolumeclaims")]
        return {claim["labels"]["umbel.dev/job-uid"] for claim in claims if "deletionTimestamp" not in claim}

    def hospital_has_image(self, version: str) -> bool:
        return subprocess.run([self.podman, "image", "exists", image_of(version)], check=False).returncode == 0


def image_of(version: str) -> str:
    return str(load(Path(version, "job.yaml")).spec.app.image)


def write_job(author: str, name: str) -> None:
    Path(author).mkdir(exist_ok=True)
    for file in ("line_client.py", "problem.py"):
        shutil.copy(CODE / file, author)
    Path(author, "Containerfile").write_text("ARG BASE\nFROM ${BASE}\nCOPY --chmod=644 *.py /app/\n")
    Path(author, "job.yaml").write_text(
        Job("line_client:app", name=name, silos=[HOSPITAL, CLINIC], rounds=1, privacy={"minCohort": 2}).yaml()
    )


def add_author(hub: HubWithAgents, name: str) -> None:
    """Writes the kubeconfig of a user, by impersonation. A service account's jobs would count anybody's download."""
    hub.api.kubectl("create", "rolebinding", name, "--clusterrole=umbel-job-author", f"--user={name}", "-n", "default")
    config = yaml.safe_load(Path(hub.api.kubeconfig).read_text())
    config["users"][0]["user"]["as"] = name
    config["contexts"][0]["context"]["namespace"] = "default"
    (hub.folder / name).write_text(yaml.safe_dump(config))


@pytest.fixture
def consortium(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Consortium]:
    client_image = images.client()
    with (
        engines.registry(tmp_path_factory.mktemp("registry")) as registry,
        engines.engine("buildah", tmp_path_factory.mktemp("buildah")) as buildah,
        engines.engine("podman", tmp_path_factory.mktemp("podman")) as podman,
        hub_without_silos(tmp_path_factory) as hub,
        hub.agent(HOSPITAL, {"process": {"container": {"program": podman}}}, {**POLICY, "approval": "Manual"}),
        hub.agent(CLINIC, {"process": {"python": sys.executable, "appPath": [str(CODE)]}}),
        monkeypatch.context() as patches,
    ):
        registry.push(client_image, "fl/umbel-client", images.VERSION)
        for author in ("ada", "grace"):
            add_author(hub, author)
        hub.await_silos()
        patches.setattr(volume_reader, "output", partial(read_volume_folder, hub.folder / "servers"))
        patches.setenv("PATH", str(Path(buildah).parent), prepend=":")
        patches.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
        patches.chdir(tmp_path)
        yield Consortium(hub, registry, podman)


def submit_under_a_taken_name(consortium: Consortium, *build_options: str) -> None:
    """Grace has chosen the name of Ada's job, and declines to delete that job."""
    write_job("grace", "study")
    refusal = consortium.run_as("grace", "submit", "grace", *build_options, fails=True)
    assert "that ada has submitted" in refusal
    assert "--replace" not in refusal
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal) as stdin, patch.object(sys, "stdin", stdin):
        keys.write(b"n\n")
        question = consortium.run_as("grace", "submit", "grace", "--replace", *build_options, fails=True)
    assert "submitted by ada, and is " in question
    assert "was not deleted" in question


def resubmit_after_a_change_request(consortium: Consortium) -> str:
    """Ada submits the denied image once more, and then corrects it. Returns the corrected job's uid."""
    hub = consortium.hub
    consortium.request_changes()
    hub.until(lambda: "silos have requested changes" in consortium.run_as("ada", "status", "study"), "the status")
    status = consortium.run_as("ada", "status", "study")
    assert f"changes to the job were requested in {HOSPITAL}" in status
    assert status.rstrip().endswith("`umbel submit FOLDER --replace`")
    assert "delete" not in status

    consortium.submit("ada", "unwanted", "--replace", out="unchanged")
    assert SAME_IMAGE in hub.ask_agent(HOSPITAL, "pending")
    consortium.request_changes()

    # The hospital compares the correction with the image that it approved two pushes ago.
    corrected = consortium.submit("ada", "corrected", "--replace")
    assert SAME_IMAGE not in hub.ask_agent(HOSPITAL, "pending")
    assert "-VERSION = 'first'\n+VERSION = 'corrected'" in hub.ask_agent(HOSPITAL, "diff", "study", "--plain-http")
    return corrected


def let_a_colleague_download_first(consortium: Consortium) -> None:
    """Grace downloads the corrected job's model. Ada's next submission does not take that for her own download."""
    consortium.hub.ask_agent(HOSPITAL, "approve", "study")
    consortium.run_as("grace", "status", "study", "--wait")
    consortium.run_as("grace", "model", "get", "study", "--out=graces.safetensors")
    assert "has not fetched" in consortium.run_as("ada", "submit", "ada", fails=True)
    assert "2/2 updates" in consortium.run_as("ada", "submit", "--resume=corrected")
    assert Path("graces.safetensors").read_bytes() == Path("corrected/model.safetensors").read_bytes()


def prune_the_silos(consortium: Consortium, pilot: str) -> None:
    """The job "study" is complete, and the completed "pilot" was replaced by one that waits for its approval."""
    hub = consortium.hub
    assert consortium.hospital_has_image("first")
    for silo in (HOSPITAL, CLINIC):
        before = consortium.silo_models(silo)
        assert "keep: newest model" in hub.ask_agent(silo, "prune", "--yes")
        kept = consortium.silo_models(silo)
        assert kept < before
        hub.ask_agent(silo, "model", "pilot", f"--uid={pilot}", f"--out={silo}-pilot.safetensors")
        hub.ask_agent(silo, "prune", "--yes", "--include-newest")
        assert consortium.silo_models(silo) < kept
        hub.ask_agent(silo, "model", "study", f"--out={silo}.safetensors")
    assert (consortium.hospital_has_image("first"), consortium.hospital_has_image("corrected")) == (False, True)


def test_nobody_loses_a_job_a_model_or_an_approved_image(consortium: Consortium) -> None:
    first_options = (f"--push={consortium.registry.address}/fl/study", "--builder=buildah", "--plain-http")
    write_job("ada", "study")
    first = consortium.submit("ada", "first", *first_options)
    consortium.approve_and_fetch("ada", "first")

    unwanted = consortium.submit("ada", "unwanted")
    submit_under_a_taken_name(consortium, *first_options)
    assert consortium.hub.job()["metadata"]["uid"] == unwanted
    corrected = resubmit_after_a_change_request(consortium)
    let_a_colleague_download_first(consortium)

    write_job("grace", "pilot")
    pilot = consortium.submit("grace", "pilot", *first_options)
    consortium.approve_and_fetch("grace", "pilot")
    waiting = consortium.submit("grace", "waiting")

    assert consortium.jobs_with_volumes() == {first, corrected, pilot, waiting}
    consortium.run_as("ada", "model", "get", "study", f"--uid={first}", "--out=again.safetensors")
    assert Path("again.safetensors").read_bytes() == Path("first/model.safetensors").read_bytes()
    for version in ("first", "corrected", "pilot"):
        subprocess.run(["buildah", "pull", "--policy=always", "--tls-verify=false", image_of(version)], check=True)
    assert subprocess.check_output(["buildah", "containers", "--all", "--quiet"]) == b""

    # Only Ada's first model is superseded, and only she removes it.
    consortium.run_as("grace", "model", "prune", "--yes")
    assert consortium.jobs_with_volumes() == {first, corrected, pilot, waiting}
    consortium.run_as("ada", "model", "prune", "--yes")
    assert consortium.jobs_with_volumes() == {corrected, pilot, waiting}

    prune_the_silos(consortium, pilot)
