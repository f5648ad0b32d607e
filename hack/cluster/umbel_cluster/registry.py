"""A cluster's own image registry.

The node has no route out of its network namespace. So the registry listens on the loopback of that namespace, and the
same port of the host's loopback is forwarded to it. One name of an image then works for pushing and for pulling.
"""

import contextlib
import http.client
import json
import socket
import tarfile
from pathlib import Path
from typing import IO, Any
from urllib.parse import urlsplit

from . import archives
from .layout import Layout
from .ports import free_port
from .tools import ClusterError, installed


def listen(own: Layout) -> socket.socket:
    """Runs on the host. Chooses the registry's address, and returns a socket that listens there."""
    listener = socket.create_server(("127.0.0.1", free_port()))
    (own.folder / "registry.address").write_text(f"127.0.0.1:{listener.getsockname()[1]}")
    return listener


def configure(own: Layout) -> list[str]:
    """Lets the node pull from the registry without TLS. Returns the command that starts the registry."""
    hosts, url = own.registries / own.registry, f"http://{own.registry}"
    hosts.mkdir(parents=True)
    (hosts / "hosts.toml").write_text(f'server = "{url}"\n[host."{url}"]\n')
    settings = {
        "version": 0.1,
        "log": {"level": "warn"},
        "storage": {"filesystem": {"rootdirectory": str(own.folder / "registry")}},
        "http": {"addr": own.registry},
    }
    (own.folder / "registry.json").write_text(json.dumps(settings))
    # The registry would take variables like REGISTRY_AUTH_FILE, which is buildah's, for settings of its own.
    return [installed("env"), "-i", installed("docker-registry"), "serve", str(own.folder / "registry.json")]


def answers(address: str) -> bool:
    try:
        return _request(address, "GET", "/v2/").status == 200
    except ClusterError:
        return False


class Uploader:
    """Copies image archives into a cluster's registry as they are.

    A builder would compress each layer first, which takes several times as long as sending it over loopback.
    """

    def __init__(self, address: str) -> None:
        self._address = address
        self._repository_of: dict[str, str] = {}  # by a blob's digest; images share most of their layers

    def push(self, path: Path, repository: str, tag: str) -> str:
        """Returns the digest of the image."""
        digest = archives.named(path)[1].partition("@")[2]
        with tarfile.open(path) as archive:
            text = archives.read(archive, digest).read()
            manifest = json.loads(text)
            for blob in (manifest["config"], *manifest["layers"]):
                self._push_blob(repository, blob, archives.read(archive, blob["digest"]))
        kind = {"Content-Type": "application/vnd.oci.image.manifest.v1+json"}
        self._send("PUT", f"/v2/{repository}/manifests/{tag}", text, kind)
        return digest

    def _push_blob(self, repository: str, blob: dict[str, Any], content: IO[bytes]) -> None:
        digest = blob["digest"]
        if _request(self._address, "HEAD", f"/v2/{repository}/blobs/{digest}").status != 200:
            source = self._repository_of.get(digest)
            mount = f"?mount={digest}&from={source}" if source else ""
            begun = self._send("POST", f"/v2/{repository}/blobs/uploads/{mount}")
            if begun.status == http.client.ACCEPTED:  # and not mounted
                place = urlsplit(begun.headers["Location"])
                size = {"Content-Length": str(blob["size"])}
                self._send("PUT", f"{place.path}?{place.query}&digest={digest}", content, size)
        self._repository_of[digest] = repository

    def _send(
        self, method: str, path: str, body: bytes | IO[bytes] | None = None, headers: dict[str, str] | None = None
    ) -> http.client.HTTPResponse:
        answer = _request(self._address, method, path, body, headers)
        if answer.status >= 300:
            raise ClusterError(
                f"the registry {self._address} answers {method} {path.partition('?')[0]} with {answer.status}; "
                "check that the disk has room, and read logs/registry.log in the cluster's folder"
            )
        return answer


def _request(
    address: str, method: str, path: str, body: bytes | IO[bytes] | None = None, headers: dict[str, str] | None = None
) -> http.client.HTTPResponse:
    try:
        with contextlib.closing(http.client.HTTPConnection(address, timeout=300, blocksize=2**20)) as connection:
            connection.request(method, path, body, headers or {})
            answer = connection.getresponse()
            answer.read()
            return answer
    except (OSError, http.client.HTTPException) as error:
        raise ClusterError(f"the registry {address} does not answer: {error}") from error
