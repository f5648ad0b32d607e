"""The silo's access to the hub: a kubeconfig whose token lives for a day and is renewed after half of that."""

import base64
import json
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Protocol

import yaml

from umbel.common.files import stamp, write_private
from umbel.manifest import document
from umbel.manifest.errors import JobError
from umbel.manifest.yaml_io import MAX_KUBECONFIG_BYTES
from umbel_operator import kube
from umbel_operator.api.names import AGENT_MANAGER
from umbel_operator.kube import silo_access
from umbel_operator.kube.kubeconfig import Access, AccessError, kubeconfig, usual_proxy
from umbel_operator.service import logs

ADD_AGAIN = (
    "the hub no longer accepts this silo's token; ask the hub's administrator to add the silo again with `umbel silo "
    "add`"
)
RENEW_AFTER = 0.5  # the fraction of a token's life after which it is renewed; a silo may be unreachable for the rest
SECRET_KEY = "kubeconfig"


class HubCredentials:
    """The kubeconfig for the hub, and the newest token for it.

    A renewed token is written to the original file (following a symlink), or to a copy if the original cannot be
    written. If both exist, the file whose token expires later is used, so a silo that is added again continues with its
    new file.

    Args:
        path: The file that the hub's administrator gave the silo, or None if there is only an adopted kubeconfig.

    Attributes:
        proxy: The URL of the agent's own proxy, while the agent reaches the hub through the entrance.
    """

    def __init__(self, path: Path | None) -> None:
        self._folder: tempfile.TemporaryDirectory[str] | None = None  # made when needed: a killed agent leaves it
        self.path = path or self._temporary_file("given")
        self.proxy: str | None = None
        self._context: str | None = None

    def close(self) -> None:
        if self._folder is not None:
            self._folder.cleanup()

    def _temporary_file(self, name: str) -> Path:
        if self._folder is None:
            self._folder = tempfile.TemporaryDirectory(prefix="umbel-hub-")
        return Path(self._folder.name) / name

    @property
    def _copy(self) -> Path | None:
        return None if self._folder is None else self._temporary_file("kubeconfig")

    def read(self) -> Access:
        """Returns the access with the newest token.

        Raises:
            AccessError: If no usable kubeconfig can be read.
        """
        return replace(self._read_newest(), proxy=self.proxy) if self.proxy else self._read_newest()

    def _read_original(self) -> Access:
        """Stays with the context that was current at first, because the file may be a person's own."""
        original = kubeconfig(self.path, self._context, foreign=True)
        self._context = original.context
        return original

    def _read_newest(self) -> Access:
        if self._copy is None or not self._copy.exists():
            return self._read_original()
        copy = kubeconfig(self._copy, foreign=True)
        try:
            original = self._read_original()
        except AccessError:
            return copy
        return copy if _expiry(copy) > _expiry(original) else original

    def stamp(self) -> object:
        """Returns a value that changes whenever `read` may return something else."""
        return tuple(None if path is None else stamp(path) for path in (self.path, self._copy))

    def client(self) -> kube.Kube:
        """Returns an API client for the hub that picks up renewed tokens.

        Raises:
            AccessError: If no usable kubeconfig can be read.
        """
        self.read()
        return kube.Kube(self.read, self.stamp)

    def adopt(self, text: str) -> None:
        """Uses a kubeconfig that an earlier agent has renewed."""
        write_private(self._temporary_file("kubeconfig"), text.encode())

    def renewed(self, token: str) -> str:
        """Stores the new token and returns a kubeconfig with this access and no other. Raises AccessError."""
        access = self.read()
        text = written(replace(access, token=token))
        try:
            self._replace_token(access.server, token)
        except AccessError, JobError, OSError:
            self.adopt(text)
        return text

    def _replace_token(self, server: str, token: str) -> None:
        """Changes only the token in the given file, which may be a person's own with other entries. Raises AccessError,
        JobError, OSError."""
        original = self._read_original()
        old_token = original.token or ""
        if life(old_token) is None or original.server != server:
            raise AccessError(f"{self.path}: has no earlier token for {server}")
        text = document.read_source(self.path, "specify a kubeconfig", MAX_KUBECONFIG_BYTES)
        write_private(self.path.resolve(), text.replace(old_token, token).encode())


async def fetch(silo: kube.Kube, namespace: str, secret: str, credentials: HubCredentials) -> None:
    """Adopts the kubeconfig in the Secret, if there is one."""
    stored = await silo.get(kube.SECRET, secret, namespace)
    data = ((stored or {}).get("data") or {}).get(SECRET_KEY)
    if data:
        credentials.adopt(base64.b64decode(data).decode())


async def keep(silo: kube.Kube, namespace: str, secret: str, text: str) -> None:
    await silo.apply(
        {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": secret, "namespace": namespace, "labels": {"app.kubernetes.io/managed-by": "umbel"}},
            "type": "Opaque",
            "data": {SECRET_KEY: base64.b64encode(text.encode()).decode()},
        },
        manager=AGENT_MANAGER,
    )


class TokenSource(Protocol):
    """The source of an agent's next token.

    Attributes:
        refused: The message that is logged when the hub rejects the current token.
        asks_when_refused: Whether to renew the token before it is due, if the hub rejects it or is unreachable.
    """

    @property
    def refused(self) -> str: ...

    @property
    def asks_when_refused(self) -> bool: ...

    async def renew(self, hub: kube.Kube, namespace: str) -> None: ...

    async def leave(self) -> None:
        """Ends the access after the silo was removed from the hub and its clients were removed."""
        ...


@dataclass(frozen=True, slots=True)
class RenewedToken:
    """A `TokenSource` for a silo that was added by hand. It uses the current token to request the next.

    Attributes:
        silo: The cluster that holds ``secret``.
        secret: The name of a Secret that also stores the token.
    """

    credentials: HubCredentials
    silo: kube.Kube | None = None
    namespace: str = ""
    secret: str = ""
    refused: str = ADD_AGAIN
    asks_when_refused: bool = False

    async def renew(self, hub: kube.Kube, namespace: str) -> None:
        """Requests a new token from the hub and stores it.

        Raises:
            ApiError: If a call to the hub or to the silo's cluster fails.
            AccessError: If a kubeconfig is unusable.
        """
        text = self.credentials.renewed(await silo_access.request_token(hub, namespace))
        logs.info("the hub gave a new token")
        if self.silo is not None and self.secret:
            await keep(self.silo, self.namespace, self.secret, text)

    async def leave(self) -> None:
        return None


def life(token: str | None) -> tuple[float, float] | None:
    """Returns when a service account's token was issued and when it expires; None if it does not say, and is not
    renewed."""
    try:
        claims: Mapping[str, Any] = json.loads(_decode_base64url((token or "").split(".")[1]))
        return float(claims["iat"]), float(claims["exp"])
    except IndexError, KeyError, ValueError, TypeError, OverflowError, RecursionError:
        return None


def renew_at(token: str | None) -> float | None:
    lifetime = life(token)
    if lifetime is None:
        return None
    issued_at, expires_at = lifetime
    return issued_at + RENEW_AFTER * (expires_at - issued_at)


def written(access: Access) -> str:
    """Returns a kubeconfig with one context and no references to files. Raises AccessError."""
    cluster: dict[str, Any] = {"server": access.server}
    if access.authorities:
        cluster["certificate-authority-data"] = base64.b64encode(access.authorities.encode()).decode()
    if access.insecure:
        cluster["insecure-skip-tls-verify"] = True
    if access.server_name:
        cluster["tls-server-name"] = access.server_name
    if access.proxy and access.proxy != usual_proxy(access.server):
        cluster["proxy-url"] = access.proxy
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "hub", "cluster": cluster}],
        "users": [{"name": "silo", "user": {"token": access.token}}],
        "contexts": [{"name": "hub", "context": {"cluster": "hub", "user": "silo", "namespace": access.namespace}}],
        "current-context": "hub",
    }
    return yaml.safe_dump(config, sort_keys=False)


def _expiry(access: Access) -> float:
    lifetime = life(access.token)
    return lifetime[1] if lifetime else 0.0


def _decode_base64url(part: str) -> bytes:
    return base64.urlsafe_b64decode(part + "=" * (-len(part) % 4))
