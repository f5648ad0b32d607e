"""Keeps the parts of the audit record beside the ledgers: as files in a folder, or as one Secret for each part."""

import asyncio
import re
from http import HTTPStatus
from pathlib import Path
from typing import Protocol

from umbel_operator import kube
from umbel_operator.agent.audit import chain
from umbel_operator.agent.storage.privacy import DocumentFolder, DocumentSecret, secret_text
from umbel_operator.api import names

RECORD_OF = f"{names.PREFIX}/audit-record"  # a label of the Secrets, with the silo's name
ENTRIES = "entries.jsonl"


class RecordStore(Protocol):
    """The place where the audit record is stored. Its methods raise OSError, ApiError or AccessError."""

    where: str

    async def parts(self) -> dict[int, str]:
        """Returns the text of each part by its number."""
        ...

    async def replace(self, part: int, before: str, text: str) -> bool:
        """Returns once the text is stored durably; False if the part is no longer ``before``."""
        ...


async def read_if_allowed(store: RecordStore) -> chain.Chain | None:
    """Returns the record, or None if this user may not read it, like someone who only approves jobs."""
    try:
        return chain.read(await store.parts())
    except kube.ApiError as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        return None


class RecordFolder:
    """The record in the folder ``audit`` of the agent's ``state`` directory."""

    def __init__(self, state: Path) -> None:
        self._path = state.expanduser() / "audit"
        self._documents = DocumentFolder(self._path)
        self.where = str(self._path)

    async def parts(self) -> dict[int, str]:
        files = await asyncio.to_thread(self._files)
        return {int(name.removesuffix(".jsonl")): await self._documents.read(name) for name in files}

    async def replace(self, part: int, before: str, text: str) -> bool:
        return await self._documents.replace(f"{part:06d}.jsonl", before, text)

    def _files(self) -> list[str]:
        try:
            return [path.name for path in self._path.iterdir() if re.fullmatch(r"[0-9]{6}\.jsonl", path.name)]
        except FileNotFoundError:
            return []


class RecordSecrets:
    """The record in the agent's namespace. The agents of one silo share it, and uninstalling leaves it."""

    def __init__(self, api: kube.Kube, namespace: str, silo: str) -> None:
        self._api = api
        self._namespace = namespace
        self._silo = silo
        self._prefix = f"umbel-audit-{silo}."
        self.where = f"the Secrets {self._prefix}* of namespace {namespace}"

    async def parts(self) -> dict[int, str]:
        listed = await self._api.list(kube.SECRET, self._namespace, selector=f"{RECORD_OF}={self._silo}")
        numbered = {secret["metadata"]["name"].removeprefix(self._prefix): secret for secret in listed}
        return {
            int(number): secret_text(document, ENTRIES) for number, document in numbered.items() if number.isdecimal()
        }

    async def replace(self, part: int, before: str, text: str) -> bool:
        secret = DocumentSecret(self._api, self._namespace, f"{self._prefix}{part}", {RECORD_OF: self._silo})
        return await secret.replace(ENTRIES, before, text)
