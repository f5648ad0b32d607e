"""Plain HTTP requests to an API server as its administrator: enough to wait for it, and to create and read objects.

Each call of kubectl costs a tenth of a second of CPU, and a waiting test polls several times a second.
"""

import contextlib
import functools
import http.client
import json
import ssl
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from .tools import ClusterError

UMBEL = "/apis/umbel.dev/v1alpha1"


@dataclass(eq=False)
class Client:
    address: str
    port: int
    authority: Path
    certificate: Path
    key: Path
    _keeps: bool = field(default=False, init=False, repr=False)
    _kept: list[http.client.HTTPSConnection] = field(default_factory=list, init=False, repr=False)

    @contextlib.contextmanager
    def keeping_connections(self) -> Iterator[None]:
        """In this block, a read uses the connection of an earlier request: making one costs more than most answers."""
        self._keeps = True
        try:
            yield
        finally:
            self._keeps = False
            while self._kept:
                self._kept.pop().close()

    def request(self, method: str, path: str, body: Any = None, seconds: float = 10) -> tuple[int, Any]:
        """Returns status and body. Status 0 means that no answer came."""
        if method == "GET":
            # The server may have closed the connection or restarted. A read is safe to repeat then.
            with contextlib.suppress(IndexError, OSError, http.client.HTTPException):
                return self._ask(self._kept.pop(), method, path, body, seconds)
        with contextlib.suppress(OSError, http.client.HTTPException):
            return self._ask(self._connect(seconds), method, path, body, seconds)
        return 0, None

    def _ask(
        self, connection: http.client.HTTPSConnection, method: str, path: str, body: Any, seconds: float
    ) -> tuple[int, Any]:
        whole = False
        try:
            if connection.sock is not None:
                connection.sock.settimeout(seconds)
            patch = "application/merge-patch+json" if method == "PATCH" else "application/json"
            connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": patch})
            answer = connection.getresponse()
            content = answer.read()
            whole = True
            return answer.status, json.loads(content) if content.startswith(b"{") else content
        finally:
            if whole and self._keeps and not self._kept:
                self._kept.append(connection)
            else:
                connection.close()

    def status(self, method: str, path: str, body: Any = None) -> int:
        return self.request(method, path, body)[0]

    def text(self, path: str) -> str:
        """Raises ClusterError for any answer but 200."""
        status, content = self.request("GET", path, seconds=60)
        if status != 200:
            raise ClusterError(f"GET {path}: {status or 'no answer'} {content}")
        return content.decode() if isinstance(content, bytes) else json.dumps(content)

    def find(self, path: str) -> dict[str, Any] | None:
        """Returns an object, or None if it does not exist. Raises ClusterError for any other answer."""
        status, content = self.request("GET", path, seconds=60)
        if status not in (200, 404):
            raise ClusterError(f"GET {path}: {status or 'no answer'} {content}")
        return dict(content) if status == 200 else None

    def listed(self, path: str, selector: str = "") -> list[dict[str, Any]]:
        """Returns the objects with their kind filled in, as kubectl does. Raises ClusterError like `find`."""
        asked = f"{path}?{urlencode({'labelSelector': selector})}"
        found = self.find(asked)
        if found is None:
            raise ClusterError(f"GET {path}: no such resource")
        kind = found["kind"].removesuffix("List")
        return [{"kind": kind, **item} for item in found["items"]]

    def follow(self, path: str) -> Iterator[dict[str, Any]]:
        """Yields the objects at `path`, then every object that changes, until the server ends the watch."""
        status, content = self.request("GET", path)
        if status != 200:
            return
        yield from content["items"]
        version = content["metadata"]["resourceVersion"]
        with (
            contextlib.suppress(OSError, http.client.HTTPException),
            contextlib.closing(self._connect(None)) as connection,
        ):
            connection.request("GET", f"{path}?watch=true&resourceVersion={version}")
            answer = connection.getresponse()
            while answer.status == 200 and (line := answer.readline()):
                event = json.loads(line)
                if event["type"] not in ("ADDED", "MODIFIED"):
                    continue
                yield event["object"]

    @functools.cached_property
    def _tls(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=str(self.authority))
        context.load_cert_chain(self.certificate, self.key)
        return context

    def _connect(self, seconds: float | None) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection(self.address, self.port, timeout=seconds, context=self._tls)
