"""`make release` with a real Docker, and what others do with that release: `umbel build`, and the demo."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path

import engines
import pytest
from clusters import running
from ordinary_user import ACCOUNT, ordinary_user
from umbel_cluster import base, images, pip
from umbel_cluster.cluster import Cluster
from umbel_cluster.ports import free_port
from umbel_cluster.tools import CHECKOUT, ClusterError, built
from umbel_demo import publishing
from umbel_demo.target import Registry
from umbel_demo.workspace import read_kubeconfig

from umbel.cli.main import run
from umbel.job import load

pytestmark = pytest.mark.cluster

UMBEL = Path(sys.executable).with_name("umbel")
NETWORK = "--build-option=--network=host"  # the tests' Docker has no bridge


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("release")


@pytest.fixture(scope="module")
def node() -> Iterator[Cluster]:
    with running("released") as started:
        yield started


@pytest.fixture(scope="module")
def host(folder: Path, node: Cluster) -> Iterator[str]:
    """The node's registry, with a release below /fl. Meanwhile `docker` is that of the tests."""
    registry = engines.Registry(node.registry, folder)
    with engines.engine("docker", folder / "docker"), pytest.MonkeyPatch.context() as patch:
        debian = registry.push(base.archive(), "debian")
        patch.setenv("PATH", os.pathsep.join([str(folder / "docker"), str(built("helm")), os.environ["PATH"]]))
        # Docker mounts no volumes into a build, so the base gets this machine's settings of pip.
        (folder / "base/pip").mkdir(parents=True)
        pip.volumes(folder / "base/pip")
        (folder / "base/Dockerfile").write_text(f"FROM {debian}\nCOPY pip /{base.PIP}\n")
        subprocess.run(["docker", "build", "--tag=localhost/python", folder / "base"], check=True)
        options = ["--builder=docker", NETWORK, "--plain-http", "--base=localhost/python", f"--out={folder}/dist"]
        variables = [f"REGISTRY={registry.address}/fl", f"OPTIONS={shlex.join(options)}"]
        subprocess.run(["make", "-C", CHECKOUT, "-o", ".venv/.run", "release", *variables], check=True)
        yield registry.address


def build_with_wheel(folder: Path, job: Path, repository: str) -> subprocess.CompletedProcess[str]:
    """Runs `umbel build` from the release's wheel."""
    with zipfile.ZipFile(folder / f"dist/umbel-{images.VERSION}-py3-none-any.whl") as wheel:
        wheel.extractall(folder / "installed")
    environment = os.environ | {"PYTHONPATH": str(folder / "installed"), "XDG_CACHE_HOME": str(folder / "cache")}
    command = [UMBEL, "build", job, f"--push={repository}", NETWORK]
    return subprocess.run(command, env=environment, capture_output=True, text=True)


def test_the_wheel_builds_on_the_published_base_unless_the_site_may_have_one(
    host: str, folder: Path, tmp_path: Path
) -> None:
    job = tmp_path / "study"
    assert run(["new", str(job), "--template=numpy"]) == 0
    client = f"{host}/fl/umbel-client:{images.VERSION}"
    pushed = subprocess.check_output(["docker", "inspect", "--format={{index .RepoDigests 0}}", client], text=True)

    done = build_with_wheel(folder, job, f"{host}/elsewhere/study")
    assert done.returncode == 0, done.stderr
    assert f"base image: {pushed}" in done.stdout
    assert str(load(job / "job.yaml").spec.app.image).startswith(f"{host}/elsewhere/study@sha256:")

    assert f"base image: {client}\n" in build_with_wheel(folder, job, f"{host}/fl/study").stdout

    silent = f"127.0.0.1:{free_port()}"
    done = build_with_wheel(folder, job, f"{silent}/fl/study")
    assert done.returncode == 2
    assert done.stdout.endswith(f"\nbase image: {silent}/fl/umbel-client:{images.VERSION}\n")


def test_an_ordinary_user_runs_the_demo_from_the_release(
    host: str, folder: Path, node: Cluster, tmp_path_factory: pytest.TempPathFactory
) -> None:
    home = tmp_path_factory.mktemp("h")
    for name in ("Makefile", "hack", ".venv"):
        (home / name).symlink_to(CHECKOUT / name)
    (home / "bin").mkdir()
    for program in (built("helm") / "helm", built("kubernetes") / "kubectl"):
        shutil.copy(program, home / "bin")
    (home / "kubeconfig").write_text(read_kubeconfig(node.kubeconfig))
    # The user may talk to Docker, as a member of its group would.
    folder.chmod(0o711)
    os.chown(folder / "docker/docker.sock", ACCOUNT.pw_uid, -1)
    variables = [f"PATH={home}/bin:/usr/bin:/bin", f"DOCKER_HOST=unix://{folder}/docker/docker.sock"]
    with ordinary_user(home) as user:
        make = [*user.prefix, *variables, "make", "-C", str(home), "-o", ".venv/.test"]
        make += ["KUBECONFIG=kubeconfig", f"RELEASE={host}/fl"]
        printed = subprocess.check_output([*make, "demo", f"REGISTRY={host}/mine", "PLAIN_HTTP=1"], text=True)
        assert len(re.findall(r"^demo-\w+ +Complete", printed, re.MULTILINE)) == 2
        in_use = node.kubectl("get", "pods", "-n", "umbel-system", "-o", "jsonpath={..spec.containers[*].image}")
        assert set(in_use.split()) == {f"{host}/fl/umbel-control:{images.VERSION}"}
        assert "removed" in subprocess.check_output([*make, "demo-down"], text=True)
    shutil.rmtree(home / "bin")


def test_the_demo_refuses_a_place_without_a_release(host: str) -> None:
    with pytest.raises(ClusterError, match=f"RELEASE={host}/nothing: it has no {host}/nothing/umbel-client"):
        publishing.on_release(Registry(f"{host}/mine", plain_http=True, release=f"{host}/nothing"))
