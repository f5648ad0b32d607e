"""Stores an agent's membership in a file that only its owner can read, or in a Secret of its namespace."""

import base64
from pathlib import Path
from typing import Protocol

from umbel.common.files import write_private
from umbel_operator import kube
from umbel_operator.agent.decisions import joining
from umbel_operator.agent.decisions.joining import HubMembership, JoinError
from umbel_operator.agent.storage.proxy_notes import NoteFiles, NoteSecret
from umbel_operator.api.names import AGENT_MANAGER
from umbel_operator.tunnel.password_guard import SharedNotes

FILE = "membership.json"
KEY = "membership.json"
CANDIDATE = "candidate.json"


class MembershipStore(Protocol):
    """The place where an agent stores its membership of a hub."""

    @property
    def where(self) -> str:
        """Names the place in messages."""
        ...

    async def load(self) -> HubMembership | None:
        """Returns the stored membership, or None if there is none. Raises JoinError or ApiError."""
        ...

    async def save(self, membership: HubMembership) -> None:
        """Replaces the stored membership as a whole. Raises JoinError or ApiError."""
        ...

    async def clear(self) -> None:
        """Removes the stored membership. Raises JoinError or ApiError."""
        ...

    def candidate(self) -> MembershipStore:
        """Returns the store beside this one, for the key with which a new bundle is tried."""
        ...

    def proxy_notes(self) -> SharedNotes:
        """Returns the notes about the proxy's password, which are kept beside this store."""
        ...


class FileStore:
    """A store for the agent's membership in ``folder``, which is created if it does not exist."""

    def __init__(self, folder: Path, name: str = FILE) -> None:
        self.path = folder.expanduser().absolute() / name
        self.where = str(self.path)

    async def load(self) -> HubMembership | None:
        try:
            return joining.read(self.path.read_text(), self.where)
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            raise JoinError(f"{self.path}: cannot be read ({error})") from None

    async def save(self, membership: HubMembership) -> None:
        try:
            self.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            write_private(self.path, membership.text().encode())
        except OSError as error:
            raise JoinError(f"{self.path}: cannot be written ({error.strerror}); specify another --state-dir") from None

    async def clear(self) -> None:
        try:
            self.path.unlink(missing_ok=True)
        except OSError as error:
            raise JoinError(f"{self.path}: cannot be removed ({error.strerror}); remove it manually") from None

    def candidate(self) -> FileStore:
        return FileStore(self.path.parent, CANDIDATE)

    def proxy_notes(self) -> NoteFiles:
        return NoteFiles(self.path.parent)


class SecretStore:
    """A `MembershipStore` in a Secret of the agent's namespace."""

    def __init__(self, silo: kube.Kube, namespace: str, name: str, key: str = KEY) -> None:
        self._silo = silo
        self._namespace = namespace
        self._name = name
        self._key = key
        self.where = f"Secret {name} in namespace {namespace}"

    async def load(self) -> HubMembership | None:
        secret = await self._silo.get(kube.SECRET, self._name, self._namespace)
        text = ((secret or {}).get("data") or {}).get(self._key)
        return joining.read(base64.b64decode(text).decode(), f"Secret {self._name}") if text else None

    async def save(self, membership: HubMembership) -> None:
        secret = {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {
                "name": self._name,
                "namespace": self._namespace,
                "labels": {"app.kubernetes.io/managed-by": "umbel"},
            },
            "type": "Opaque",
            "data": {self._key: base64.b64encode(membership.text().encode()).decode()},
        }
        # Each key has its own manager, or writing one would remove the other.
        await self._silo.apply(secret, manager=AGENT_MANAGER if self._key == KEY else f"{AGENT_MANAGER}-candidate")

    async def clear(self) -> None:
        await self._silo.patch(kube.SECRET, self._name, self._namespace, {"data": {self._key: None}})

    def candidate(self) -> SecretStore:
        return SecretStore(self._silo, self._namespace, self._name, CANDIDATE)

    def proxy_notes(self) -> NoteSecret:
        return NoteSecret(self._silo, self._namespace, self._name)
