"""A real registry on loopback, with TLS and a password, and the environment of a user who has not logged in to it."""

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from process.harness import wait_for
from umbel_cluster.cluster import Cluster
from umbel_cluster.ports import free_port
from umbel_cluster.processes import mortal
from umbel_cluster.tools import built, cache

USER, PASSWORD = "ada", "s3cret-of-ada"
SERVE = ["docker-registry", "serve"]


@dataclass(frozen=True)
class Registry:
    host: str
    environment: dict[str, str]
    folder: Path
    config: str = "config"  # the settings file, in ``folder``

    def without_password(self) -> Registry:
        """Returns a view with no logins, whose `served_in` and `served_by` serve the same images to anybody."""
        settings = json.loads((self.folder / self.config).read_text())
        (self.folder / "public").write_text(json.dumps(settings | {"auth": {}}))
        (no_logins := self.folder / "no-logins.json").write_text("{}")
        logins = dict.fromkeys(("REGISTRY_AUTH_FILE", "HELM_REGISTRY_CONFIG"), str(no_logins))
        return replace(self, environment=self.environment | logins, config="public")

    def attempt(self, *command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(command, env=self.environment | variables, input="", capture_output=True, text=True)

    def run(self, *command: str | Path) -> str:
        done = self.attempt(*command)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    @contextlib.contextmanager
    def served_in(self, cluster: Cluster) -> Iterator[None]:
        """A node has no route out. So a second process serves the same images at the same address in its network."""
        cluster.trust_registry(self.host, self.folder / "trusted/crt")
        with self.served_by(cluster.inside([]), cluster.name):
            yield

    def served_by(self, prefix: list[str], name: str) -> contextlib.AbstractContextManager[None]:
        """Serves the same images in the network that ``prefix`` enters. ``name``: of the log."""
        return _serving(self.folder, self.folder / f"{name}.log", [*prefix, *SERVE, self.config])


@contextlib.contextmanager
def _serving(folder: Path, log: Path, command: list[str]) -> Iterator[None]:
    with log.open("w") as output, subprocess.Popen(mortal(command), cwd=folder, stdout=output, stderr=output) as server:
        try:
            wait_for(lambda: "listening on" in log.read_text(), "the registry")
            yield
        finally:
            server.kill()


@contextlib.contextmanager
def running(folder: Path, auth: dict[str, object] | None = None) -> Iterator[Registry]:
    """``auth``: that section of the registry's settings, if it is not to ask for the password itself."""
    host = f"127.0.0.1:{free_port()}"
    openssl = "req -x509 -newkey rsa:2048 -nodes -subj /CN=registry -addext subjectAltName=IP:127.0.0.1"
    (folder / "trusted").mkdir()
    subprocess.run(["openssl", *openssl.split(), "-keyout", "key", "-out", "trusted/crt"], cwd=folder, check=True)
    subprocess.run(["htpasswd", "-Bbc", "users", USER, PASSWORD], cwd=folder, check=True)
    config = {
        "version": 0.1,
        "storage": {"filesystem": {"rootdirectory": str(folder / "blobs")}},
        "http": {"addr": host, "tls": {"certificate": "trusted/crt", "key": "key"}},
        "auth": {"htpasswd": {"realm": "test", "path": "users"}} if auth is None else auth,
    }
    (folder / "config").write_text(json.dumps(config))
    with _serving(folder, folder / "log", [*SERVE, "config"]):
        yield Registry(host, _environment(folder), folder)


def _environment(folder: Path) -> dict[str, str]:
    """The builder uses the storage of `hack/images`, which has the layers with the dependencies."""
    storage = cache() / "buildah"
    settings = f'[storage]\ndriver = "overlay"\ngraphroot = "{storage}/root"\nrunroot = "{storage}/run"\n'
    (folder / "storage.conf").write_text(settings)
    (folder / "auth.json").write_text("{}")  # buildah refuses to work if the file that it is told of is missing
    return {
        **os.environ,
        "PATH": f"{built('helm')}{os.pathsep}{os.environ['PATH']}",
        "SSL_CERT_DIR": f"{folder}/trusted:{os.environ.get('SSL_CERT_DIR', '/etc/ssl/certs')}",
        "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf"),
        "REGISTRY_AUTH_FILE": str(folder / "auth.json"),
        "HELM_REGISTRY_CONFIG": str(folder / "helm.json"),
        "HELM_CACHE_HOME": str(folder / "helm"),
    }
