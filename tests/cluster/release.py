"""Runs `make release` with buildah, for the fixture `released`."""

import contextlib
import shlex
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from umbel_cluster import base, images, pip
from umbel_cluster.tools import CHECKOUT

from .registry import PASSWORD, USER, Registry, running

SOURCE_URL = "https://forge.example.org/umbel"


def buildah_options(folder: Path) -> list[str]:
    """Returns the options that give a build this machine's network and pip settings, which it writes to ``folder``."""
    (folder / "pip").mkdir()
    options = ("--isolation=chroot", *pip.volumes(folder / "pip"))
    return ["--builder=buildah", *(f"--build-option={option}" for option in options)]


def publish(registry: Registry, sources: Path = CHECKOUT) -> None:
    """Runs `make release` in ``sources``, which need no virtual environment."""
    with tempfile.TemporaryDirectory() as scratch:
        options = buildah_options(Path(scratch))
        options += [f"--base={base.REFERENCE}", f"--out={registry.folder}/dist", f"--source-url={SOURCE_URL}"]
        variables = [f"REGISTRY={registry.host}/fl", f"OPTIONS={shlex.join(options)}"]
        variables += [f"PY={sys.executable}", f"PYTHONPATH={sources}/runtime"]
        registry.run("make", "-C", sources, "-o", ".venv/.run", "release", *variables)


@contextlib.contextmanager
def published(folder: Path, sources: Path = CHECKOUT) -> Iterator[Registry]:
    """Yields a registry with a release below /fl, to which the user is logged in. The wheels are in ``folder/dist``."""
    images.client()  # so that the builder has the base image
    with running(folder) as registry:
        for login in (("buildah", "login"), ("helm", "registry", "login")):
            registry.run(*login, f"--username={USER}", f"--password={PASSWORD}", registry.host)
        try:
            publish(registry, sources)
            yield registry
        finally:
            names = registry.run("buildah", "images", "--format={{.Name}}:{{.Tag}}").split()
            registry.attempt("buildah", "rmi", *(name for name in names if name.startswith(f"{registry.host}/")))
    shutil.rmtree(folder)
