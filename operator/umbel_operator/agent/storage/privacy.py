"""Keeps the agent's signing key and its `Grants` outside every client's state: in a folder, or in a Secret."""

import asyncio
import base64
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Protocol

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from umbel.common import files
from umbel.errors import UmbelError
from umbel_operator import kube
from umbel_operator.agent.decisions.ledger import Grants
from umbel_operator.agent.storage.approvals import as_owner
from umbel_operator.agent.storage.locks import locked
from umbel_operator.api import names

KEY = "agent.key"
GRANTS = "ledgers.json"


class DamagedRecord(UmbelError):
    """Raised when a stored privacy record cannot be read. The message names the place and the remedy."""


class PrivacyStore(Protocol):
    """The place where the agent keeps its key and its ledgers. Its methods raise OSError, ApiError or AccessError."""

    where: str

    async def read(self, name: str) -> str:
        """Returns "" for a document that does not exist."""
        ...

    async def replace(self, name: str, before: str, text: str) -> bool:
        """Returns once the text is stored durably; False if the document is no longer ``before``."""
        ...


async def signing_key(store: PrivacyStore) -> Ed25519PrivateKey:
    """Makes the key when it is first needed. Raises DamagedRecord."""
    while not (text := await store.read(KEY)):
        await store.replace(KEY, "", Ed25519PrivateKey.generate().private_bytes_raw().hex())
    try:
        return Ed25519PrivateKey.from_private_bytes(bytes.fromhex(text))
    except ValueError:
        raise DamagedRecord(
            f"{KEY} in {store.where} is corrupt; restore it, or remove it to generate a new key"
        ) from None


async def update_grants(store: PrivacyStore, change: Callable[[Grants], Grants]) -> Grants:
    """Stores what ``change`` returns, and calls it again if somebody else was faster. Raises DamagedRecord."""
    while True:
        text = await store.read(GRANTS)
        try:
            before = Grants.model_validate_json(text or "{}")
        except ValueError:
            remedy = "restore it, or remove it and open the ledgers again with `umbel agent ledger --rebuild`"
            raise DamagedRecord(f"{GRANTS} in {store.where} is corrupt; {remedy}") from None
        after = change(before)
        if after == before or await store.replace(GRANTS, text, after.model_dump_json()):
            return after


class DocumentFolder:
    """A set of documents, stored as private files in a ``folder`` of the agent's state directory."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.where = str(self._folder)

    async def read(self, name: str) -> str:
        return await asyncio.to_thread(self._text, name)

    async def replace(self, name: str, before: str, text: str) -> bool:
        return await asyncio.to_thread(self._replace, name, before, text)

    def _text(self, name: str) -> str:
        try:
            return (self._folder / name).read_bytes().decode("utf-8", "replace")
        except FileNotFoundError:
            return ""

    def _replace(self, name: str, before: str, text: str) -> bool:
        with as_owner(self._folder.parent):
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            files.sync(self._folder.parent)
            with locked(self._folder / "lock"):
                unchanged = self._text(name) == before
                if unchanged:
                    files.replace(self._folder / name, text.encode(), mode=0o600, durable=True)
                return unchanged


class PrivacyFolder(DocumentFolder):
    """A `PrivacyStore` in the agent's ``state`` directory."""

    def __init__(self, state: Path) -> None:
        super().__init__(state.expanduser() / "privacy")


class DocumentSecret:
    """A set of documents, stored as the keys of one Secret. The first write creates it with these ``labels``."""

    def __init__(self, api: kube.Kube, namespace: str, name: str, labels: Mapping[str, str]) -> None:
        self._api = api
        self._namespace = namespace
        self._name = name
        self._labels = {names.MANAGED_BY: "umbel", **labels}
        self.where = f"Secret {self._name} in namespace {namespace}"

    async def read(self, name: str) -> str:
        return secret_text(await self._api.get(kube.SECRET, self._name, self._namespace), name)

    async def replace(self, name: str, before: str, text: str) -> bool:
        live = await self._api.get(kube.SECRET, self._name, self._namespace)
        if secret_text(live, name) != before:
            return False
        data = {name: base64.b64encode(text.encode()).decode()}
        try:
            if live is not None:
                change = {"metadata": {"resourceVersion": live["metadata"]["resourceVersion"]}, "data": data}
                return await self._api.patch(kube.SECRET, self._name, self._namespace, change) is not None
            metadata = {"name": self._name, "namespace": self._namespace, "labels": self._labels}
            await self._api.create({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data})
        except kube.ApiError as error:
            if error.status != 409:
                raise
            return False
        return True


class PrivacySecret(DocumentSecret):
    """A `PrivacyStore` in a Secret.

    The agents of one silo in a namespace share it, because they share the datasets. Uninstalling leaves it.
    """

    def __init__(self, api: kube.Kube, namespace: str, silo: str) -> None:
        super().__init__(api, namespace, f"umbel-privacy-{silo}", {})


def secret_text(secret: kube.Object | None, name: str) -> str:
    return base64.b64decode(((secret or {}).get("data") or {}).get(name, "")).decode("utf-8", "replace")
