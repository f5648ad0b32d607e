"""The folder runs/demo, with what a user needs to go on: a kubeconfig, the reports, and a file to source."""

import hashlib
import json
import os
import shlex
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from umbel_cluster import pip
from umbel_cluster.removal import remove
from umbel_cluster.tools import ClusterError, cache, installed

from .ownership import JOBS
from .target import UMBEL, Kubernetes, Registry, helm, kubectl


@dataclass(frozen=True)
class Workspace:
    """The folder of one demo. ``arguments``: the words after `make demo` that name its cluster, which may be none."""

    folder: Path
    arguments: str

    @property
    def _note(self) -> Path:
        return self.folder / "arguments"

    @property
    def _builder(self) -> Path:
        """The builder's images belong to root, so they are kept out of the checkout."""
        return cache() / "demos" / hashlib.sha256(str(self.folder).encode()).hexdigest()[:16]

    def check(self) -> None:
        """Raises ClusterError if the folder is in use for a demo on another cluster, or for something else."""
        if self._note.exists():
            if (earlier := self._note.read_text()) != self.arguments:
                raise ClusterError(
                    f"{self.folder} belongs to a demo on another cluster; first run `{command('demo-down', earlier)}`, "
                    "or delete the folder if that cluster is gone"
                )
        elif self.folder.exists() and any(self.folder.iterdir()):
            raise ClusterError(f"{self.folder} has files that the demo did not make; move them away")

    def create(self, kubeconfig: str) -> Kubernetes:
        """Returns the cluster of a kubeconfig's text, as `read_kubeconfig` gives it."""
        if not self.folder.parent.exists():
            self.folder.parent.mkdir()
            _give_to_user(self.folder.parent)
        self.folder.mkdir(mode=0o700, exist_ok=True)
        self._note.write_text(self.arguments)
        return save_kubeconfig(kubeconfig, self.folder)

    def write_environment(self, registry: Registry) -> Path:
        """Writes the file that a shell sources to use `umbel`, kubectl and Helm with the demo."""
        variables: dict[str, str | Path] = {"KUBECONFIG": self.folder / "kubeconfig", "REGISTRY": registry.prefix}
        # With a release, the user's own builder works as it is.
        variables |= (
            {"UMBEL_BASE_IMAGE": registry.name_released("client")} if registry.release else self._builder_settings()
        )
        if registry.login:
            variables["REGISTRY_AUTH_FILE"] = registry.login
        programs = os.pathsep.join(str(path) for path in (UMBEL.parent, helm().parent, kubectl().parent))
        lines = [f"export {name}={shlex.quote(str(value))}" for name, value in variables.items()]
        (self.folder / "env").write_text("\n".join([*lines, f'export PATH={shlex.quote(programs)}:"$PATH"', ""]))
        return self.folder / "env"

    def _builder_settings(self) -> dict[str, str | Path]:
        """Gives buildah a storage that goes with the demo, and this machine's network and settings of pip."""
        folder = self._builder
        shutil.rmtree(folder / "pip", ignore_errors=True)
        (folder / "pip").mkdir(parents=True)
        volumes = [option.removeprefix("--volume=") for option in pip.volumes(folder / "pip")]
        (folder / "containers.conf").write_text(f"[containers]\nvolumes = {json.dumps(volumes)}\n")
        roots = f"graphroot = {json.dumps(str(folder / 'root'))}\nrunroot = {json.dumps(str(folder / 'run'))}\n"
        (folder / "storage.conf").write_text(f'[storage]\ndriver = "overlay"\n{roots}')
        return {
            "BUILDAH_ISOLATION": "chroot",
            "CONTAINERS_CONF": folder / "containers.conf",
            "CONTAINERS_STORAGE_CONF": folder / "storage.conf",
        }

    def share_images(self, store: Path) -> None:
        """Gives the builder read-only access to another image store. Call it after `write_environment`."""
        with (self._builder / "storage.conf").open("a") as settings:
            settings.write(f"[storage.options]\nadditionalimagestores = {json.dumps([str(store)])}\n")

    def give_to_user(self) -> None:
        if self.folder.exists():
            for path in (self.folder, *self.folder.rglob("*")):
                _give_to_user(path)

    def remove(self) -> None:
        # buildah leaves its storage mounted after `umbel build` has tried an image. A lazy unmount takes all below it.
        if (storage := self._builder / "root/overlay").exists():
            subprocess.run([installed("umount"), "--lazy", storage], capture_output=True)  # fails if it is not mounted
        remove(self._builder)
        shutil.rmtree(self.folder, ignore_errors=True)


def forget_builder_settings() -> None:
    """A shell that has sourced the file of an earlier demo still names settings that were removed with that demo."""
    for name in ("CONTAINERS_CONF", "CONTAINERS_STORAGE_CONF"):
        if Path(os.environ.get(name, "")).is_relative_to(cache() / "demos"):
            del os.environ[name]


def command(target: str, arguments: str) -> str:
    return f"make {target} {arguments}".strip()


def read_kubeconfig(path: Path) -> str:
    """Returns a kubeconfig with only the file's current context, and with the namespace of the demo's jobs.

    The demo works with this copy, so that it stays in its cluster if the user changes the context meanwhile.
    """
    try:
        found = json.loads(Kubernetes(path).kubectl("config", "view", "--minify", "--flatten", "--output=json"))
    except ClusterError as error:
        raise ClusterError(f"KUBECONFIG={path}: {error}; name a kubeconfig that has a current context") from error
    found["contexts"][0]["context"]["namespace"] = JOBS
    return json.dumps(found)


def save_kubeconfig(text: str, folder: Path) -> Kubernetes:
    (folder / "kubeconfig").touch(mode=0o600)
    (folder / "kubeconfig").write_text(text)
    return Kubernetes(folder / "kubeconfig")


def _give_to_user(path: Path) -> None:
    """Under sudo, lets the user open and delete what root has written."""
    if "SUDO_UID" in os.environ and os.geteuid() == 0:
        os.chown(path, int(os.environ["SUDO_UID"]), int(os.environ.get("SUDO_GID", -1)), follow_symlinks=False)
