"""Real container engines for tests, each with a store of its own, and a registry on loopback for their images."""

import contextlib
import json
import os
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from needs import tool_is_missing
from ordinary_user import OrdinaryUser, ordinary_user
from process.harness import wait_for
from umbel_cluster import images
from umbel_cluster.ports import free_port
from umbel_cluster.processes import mortal
from umbel_cluster.registry import Uploader, answers

ROOT = Path(__file__).parents[1]


class Registry:
    def __init__(self, address: str, folder: Path) -> None:
        self.address = address
        self._folder = folder
        self._uploader = Uploader(address)

    def push(self, archive: Path, name: str, tag: str = "latest") -> str:
        """Returns the image's name with its digest."""
        return f"{self.address}/{name}@{self._uploader.push(archive, name, tag)}"

    def collect_untagged(self) -> None:
        """Deletes every image that has no tag. Nobody may push meanwhile."""
        command = ["docker-registry", "garbage-collect", "--delete-untagged", self._folder / "registry.json"]
        subprocess.run(command, env=_path(), stdout=subprocess.DEVNULL, check=True)

    def push_code(self, code: Path, name: str, *frameworks: str) -> str:
        """Pushes the client image with these files in /app, and with the frameworks in a cached layer below Umbel."""
        context = shutil.copytree(code, self._folder / name, ignore=shutil.ignore_patterns("__pycache__"))
        (context / "Containerfile").write_text("ARG BASE\nFROM ${BASE}\nCOPY . /app/\n")
        return self.push(images.example(context, frameworks), name)


@contextlib.contextmanager
def registry(folder: Path) -> Iterator[Registry]:
    address = f"127.0.0.1:{free_port()}"
    settings = {"version": 0.1, "storage": {"filesystem": {"rootdirectory": str(folder / "blobs")}}}
    (folder / "registry.json").write_text(json.dumps(settings | {"http": {"addr": address}}))
    command = mortal(["docker-registry", "serve", str(folder / "registry.json")])
    with (
        (folder / "registry.log").open("w") as log,
        subprocess.Popen(command, stdout=log, stderr=log, env=_path()) as server,
    ):
        try:
            wait_for(lambda: answers(address), "the registry")
            yield Registry(address, folder)
        finally:
            server.kill()
            shutil.rmtree(folder / "blobs", ignore_errors=True)


@contextlib.contextmanager
def engine(name: str, folder: Path) -> Iterator[str]:
    """Yields the path of a program that is podman, buildah, docker or apptainer, with all its files in ``folder``."""
    folder.mkdir(exist_ok=True)
    try:
        starters = {"podman": _podman, "buildah": _buildah, "docker": _docker, "apptainer": _apptainer}
        with starters[name](folder) as program:
            yield program
    finally:
        shutil.rmtree(folder / "store", ignore_errors=True)


@contextlib.contextmanager
def rootless_podman(folder: Path) -> Iterator[tuple[str, OrdinaryUser]]:
    """Yields the path of podman, and the user who has to run it."""
    try:
        with ordinary_user(folder) as user, _podman(folder, user.prefix) as program:
            yield program, user
    finally:
        for file in (*folder.glob("libpod/tmp/pause.pid"), *folder.glob("engine/pause.pid")):
            with contextlib.suppress(ProcessLookupError):  # podman leaves a process that holds its user namespace
                os.kill(int(file.read_text()), signal.SIGKILL)
        shutil.rmtree(folder / "store", ignore_errors=True)


def as_its_user(program: str) -> list[str]:
    """Returns the prefix for a command that uses this engine. Apptainer needs an ordinary user, which root becomes in a
    user namespace."""
    if program.endswith("apptainer") and os.geteuid() == 0:
        return ["unshare", "--user", "--map-user=nobody", "--map-group=nogroup"]
    return []


def containers_of(program: str) -> list[str]:
    """Returns the ids of all containers of podman or Docker."""
    return subprocess.check_output([program, "ps", "--all", "--quiet"], text=True).split()


@contextlib.contextmanager
def _podman(folder: Path, prefix: Sequence[str] = ()) -> Iterator[str]:
    files = {
        "CONTAINERS_STORAGE_CONF": f'[storage]\ndriver = "overlay"\ngraphroot = "{folder}/store"\n'
        f'runroot = "{folder}/run"\n[storage.options.overlay]\nskip_mount_home = "true"\n',
        "CONTAINERS_CONF_OVERRIDE": '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "none"\n'
        f'tmp_dir = "{folder}/engine"\nlock_type = "file"\n[containers]\ndefault_ulimits = []\n'
        f'[network]\nnetwork_config_dir = "{folder}/networks"\n',
    }
    for variable, text in files.items():
        (folder / variable).write_text(text)
    variables = {variable: str(folder / variable) for variable in files} | {"PODMAN_IGNORE_CGROUPSV1_WARNING": "1"}
    # The build of conda-forge reads no other registries.conf than the machine's.
    without_tls = 'if [ "$1" = pull ]; then shift; set -- pull --tls-verify=false "$@"; fi\n'
    program = _wrap("podman", folder, variables, without_tls)
    try:
        yield program
    finally:
        subprocess.run([*prefix, program, "rm", "--all", "--force", "--time=0"], capture_output=True, check=False)


@contextlib.contextmanager
def _buildah(folder: Path) -> Iterator[str]:
    roots = f'graphroot = "{folder}/store"\nrunroot = "{folder}/run"\n'
    (folder / "storage.conf").write_text(f'[storage]\ndriver = "overlay"\n{roots}')
    try:
        yield _wrap("buildah", folder, {"CONTAINERS_STORAGE_CONF": str(folder / "storage.conf")})
    finally:
        # buildah leaves its storage mounted.
        subprocess.run(["umount", "--lazy", folder / "store/overlay"], capture_output=True, check=False)


@contextlib.contextmanager
def _apptainer(folder: Path) -> Iterator[str]:
    (folder / "store").mkdir()
    variables = {"APPTAINER_CACHEDIR": str(folder / "store"), "APPTAINER_CONFIGDIR": str(folder / "settings")}
    yield _wrap("apptainer", folder, variables | {"APPTAINER_NOHTTPS": "1"})


@contextlib.contextmanager
def _docker(folder: Path) -> Iterator[str]:
    """Its daemon makes no bridge, and leaves the firewall alone."""
    daemon = _find("dockerd")
    host = f"unix://{folder}/docker.sock"
    program = _wrap("docker", folder, {"DOCKER_HOST": host, "DOCKER_CONFIG": str(folder / "client")})
    (folder / "daemon.json").write_text("{}")
    options = [f"--host={host}", f"--data-root={folder}/store", f"--exec-root={folder}/run", f"--pidfile={folder}/pid"]
    options += [f"--config-file={folder}/daemon.json", "--bridge=none", "--iptables=false", "--ip6tables=false"]
    options += ["--ip-forward=false", "--ip-masq=false"]
    with (
        (folder / "log").open("w") as log,
        subprocess.Popen(mortal([daemon, *options]), stdout=log, stderr=log, env=_path()) as server,
    ):
        try:
            wait_for(lambda: server.poll() is not None or "API listen" in (folder / "log").read_text(), "Docker")
            assert server.poll() is None, (folder / "log").read_text()
            yield program
        finally:
            server.terminate()
            server.wait()
            # After a container with the machine's network, the daemon leaves this mounted.
            subprocess.run(["umount", folder / "run/netns/default"], capture_output=True, check=False)


def _wrap(name: str, folder: Path, variables: dict[str, str], preamble: str = "") -> str:
    """Writes a script that runs the program with these variables, and with its helpers on the PATH."""
    program = _find(name)
    variables = {**variables, "PATH": f"{Path(program).parent}:{_path()['PATH']}"}
    exports = "".join(f"export {variable}={shlex.quote(value)}\n" for variable, value in variables.items())
    (folder / name).write_text(f'#!/bin/sh\n{exports}{preamble}exec {program} "$@"\n')
    (folder / name).chmod(0o755)
    return str(folder / name)


def _find(name: str) -> str:
    program = shutil.which(name, path=f"{ROOT}/.venv/{name}/bin:{_path()['PATH']}")
    if program is None:
        tool_is_missing(f"hack/setup-system has not installed {name}")
    return program


def _path() -> dict[str, str]:
    return {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin"}
