"""`umbel build` with real buildah and real podman, also under the name `docker`, and a real registry without TLS.

The images start from scratch, so nothing is pulled. Each test has an image store of its own.
"""

import json
import os
import platform
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from needs import tool_is_missing
from process.harness import wait_for
from umbel_cluster.ports import free_port
from umbel_cluster.processes import mortal

from umbel.cli.main import run
from umbel.job import load

pytestmark = pytest.mark.system

ROOT = Path(__file__).parents[2]
BUILDERS = ("buildah", "podman", "docker")


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    folder, host = tmp_path_factory.mktemp("registry"), f"127.0.0.1:{free_port()}"
    storage = {"filesystem": {"rootdirectory": str(folder / "blobs")}}
    (folder / "config").write_text(json.dumps({"version": 0.1, "storage": storage, "http": {"addr": host}}))
    command = mortal(["docker-registry", "serve", str(folder / "config")])
    with (folder / "log").open("w") as log, subprocess.Popen(command, stdout=log, stderr=log) as server:
        try:
            wait_for(lambda: "listening on" in (folder / "log").read_text(), "the registry")
            yield host
        finally:
            server.kill()


@pytest.fixture
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A new job's folder. On the PATH, `docker` is podman."""
    podman = shutil.which("podman", path=f"{ROOT}/.venv/podman/bin{os.pathsep}{os.environ['PATH']}")
    if podman is None:
        tool_is_missing("hack/setup-system found neither podman nor micromamba")
    (tmp_path / "bin").mkdir()
    for name in ("podman", "docker"):
        (tmp_path / "bin" / name).write_text(f'#!/bin/sh\nexec {podman} "$@"\n')
        (tmp_path / "bin" / name).chmod(0o755)
    storage = f'[storage]\ndriver = "vfs"\ngraphroot = "{tmp_path}/images"\nrunroot = "{tmp_path}/run"\n'
    engine = f'[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "none"\ntmp_dir = "{tmp_path}/engine"\n'
    for variable, text in {"CONTAINERS_STORAGE_CONF": storage, "CONTAINERS_CONF_OVERRIDE": engine}.items():
        (tmp_path / variable).write_text(text)
        monkeypatch.setenv(variable, str(tmp_path / variable))
    monkeypatch.setenv("PATH", os.pathsep.join([f"{tmp_path}/bin", os.environ["PATH"], str(Path(podman).parent)]))
    assert run(["new", str(tmp_path / "job"), "--template=numpy"]) == 0
    return tmp_path / "job"


@pytest.mark.parametrize("builder", BUILDERS)
def test_a_table_stops_the_push_however_it_got_into_a_layer(
    job: Path, registry: str, builder: str, capfd: pytest.CaptureFixture[str]
) -> None:
    """The table comes through a second build context, which no ignore file of the job covers. A later layer hides
    it."""
    (job / "data/patients.csv").write_text("id,sick\n1,1\n")
    hidden = "COPY --from=more patients.csv /app/table\nCOPY client.py /app/table\n"
    (job / "Containerfile").write_text(f"FROM scratch\n{hidden}")
    build = ["build", str(job), f"--builder={builder}", f"--push={registry}/{builder}", "--no-check"]
    layered = ["--build-option=--layers", f"--build-option=--build-context=more={job}/data"]
    assert run([*build, *layered, "--plain-http"]) == 2
    assert "data/patients.csv is a table (copied to /app/table)" in capfd.readouterr().err.splitlines()[-1]

    (job / "Containerfile").write_text("FROM scratch\nCOPY . /app/\n")
    assert run(build) == 2
    assert capfd.readouterr().err.endswith(f"{registry} has no TLS: use --plain-http\n")
    assert load(job / "job.yaml").spec.app.image is None
    assert run([*build, "--plain-http"]) == 0, capfd.readouterr().err
    pinned = str(load(job / "job.yaml").spec.app.image)
    assert pinned.startswith(f"{registry}/{builder}@sha256:")
    subprocess.run([builder, "pull", "--quiet", "--tls-verify=false", pinned], check=True)


@pytest.mark.parametrize("builder", BUILDERS)
def test_an_own_containerfile_gets_no_data(job: Path, builder: str, tmp_path: Path) -> None:
    for name in ("scans/p001.dcm", "notes.jsonl", "cohort.npz", "patients.json", "config.yaml"):
        (job / name).parent.mkdir(exist_ok=True)
        (job / name).write_text(name)
    (job / "cohort.py").symlink_to("cohort.npz")
    (job / ".dockerignore").unlink()
    (job / "Containerfile").write_text("FROM scratch\nCOPY . /app/\n")
    output = f"--build-option=--output=type=local,dest={tmp_path}/image"
    assert run(["build", str(job), f"--builder={builder}", "--no-check", output]) == 0
    files = {path.name for path in (tmp_path / "image/app").rglob("*") if path.exists()}
    assert files == {"Containerfile", "client.py", "config.yaml"}


@pytest.mark.parametrize(("source", "code"), [("client.py", 0), ("missing.py", 2)])
def test_a_build_leaves_no_working_container(job: Path, source: str, code: int) -> None:
    stages = "FROM scratch AS first\nCOPY client.py /\nFROM first AS without_steps\nFROM scratch\n"
    (job / "Containerfile").write_text(f"{stages}COPY --from=without_steps {source} /app/\n")
    assert run(["build", str(job), "--builder=buildah", "--no-check"]) == code
    assert subprocess.check_output(["buildah", "containers", "--all", "--quiet"]) == b""


def test_a_label_that_does_not_fit_the_programs_is_refused(job: Path, capfd: pytest.CaptureFixture[str]) -> None:
    uname = str(shutil.which("uname"))
    libraries = re.findall(r"/\S+", subprocess.run(["ldd", uname], capture_output=True, text=True).stdout)
    for source, target in ((uname, "/bin/uname"), *((library, library) for library in libraries)):
        copy = job / "root" / target.lstrip("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, copy)
    (job / ".dockerignore").write_text("!root/**\n")
    (job / "Containerfile").write_text("FROM scratch\nCOPY root /\nCOPY client.py /app/\nCOPY client.py /opt/\n")
    real, label = ("amd64", "arm64") if platform.machine() == "x86_64" else ("arm64", "amd64")
    assert run(["build", str(job), "--builder=buildah", f"--build-option=--platform=linux/{label}"]) == 2
    assert f"is labeled {label}, but its programs are for {real}" in capfd.readouterr().err
