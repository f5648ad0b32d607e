"""Where the programs are: built once per machine by hack/tools/build, or installed from packages."""

import functools
import os
import shutil
import subprocess
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[3]


class ClusterError(Exception):
    """An error whose text says what is wrong and what to do about it."""


def cache() -> Path:
    """Returns the cache folder that all clusters and checkouts share."""
    home = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(os.environ.get("UMBEL_CACHE") or Path(home) / "umbel")


@functools.cache
def built(name: str) -> Path:
    """The folder with the programs of hack/tools/NAME, built now if they are not there yet."""
    done = subprocess.run([CHECKOUT / "hack/tools/build", name], stdout=subprocess.PIPE, text=True)
    if done.returncode:
        raise ClusterError(f"hack/tools/build {name} failed")
    return Path(done.stdout.strip())


def oldest() -> bool:
    """Whether the API server and its controllers are those of the oldest version that is supported."""
    return os.environ.get("UMBEL_KUBERNETES") == "oldest"


def kubernetes(program: str) -> str:
    older = oldest() and program in ("kube-apiserver", "kube-controller-manager")
    return str(built("kubernetes-oldest" if older else "kubernetes") / program)


@functools.cache
def version(program: str) -> tuple[int, int]:
    """Returns the major and minor version of one of Kubernetes' daemons, such as the kubelet."""
    said = subprocess.run([kubernetes(program), "--version"], stdout=subprocess.PIPE, text=True, check=True).stdout
    major, minor, *_ = said.removeprefix("Kubernetes v").split(".")
    return int(major), int(minor)


def installed(program: str) -> str:
    """Finds an installed program. It also looks in sbin, which an ordinary user's PATH may lack."""
    found = shutil.which(program, path=os.environ.get("PATH", "") + ":/usr/local/sbin:/usr/sbin:/sbin")
    if found is None:
        raise ClusterError(f"{program} is not installed: run hack/setup-system cluster")
    return found
