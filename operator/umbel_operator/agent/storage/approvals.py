"""Stores requests, answers and series in three documents.

The agent writes the requests. Only the administrator writes the answers and the series.

Two more texts are stored with these documents, as `values.unrecorded` explains: the agent's receipts with the requests,
and the decisions that wait for a receipt with the answers and the series.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from umbel.common.files import exists, stamp, write_private
from umbel_operator import kube
from umbel_operator.agent.storage.locks import locked
from umbel_operator.agent.storage.reserve import DiskReserve
from umbel_operator.agent.values.federatedclient import SILO
from umbel_operator.api import names
from umbel_operator.api.names import AGENT_MANAGER

REQUESTS = "requests.json"
ANSWERS = "answers.json"
SERIES = "series.json"
DOCUMENTS = (REQUESTS, ANSWERS, SERIES)
UNRECORDED = "unrecorded.jsonl"
UNTIL_CHANGED = "until-changed.txt"
RECEIPTS = "written.txt"
APPROVED_IMAGES = "reviewed.json"
OF_ADMINISTRATOR = (ANSWERS, SERIES, UNRECORDED, UNTIL_CHANGED)  # these are written even if the disk is full
POLL_SECONDS = 1.0
ADMINISTRATOR = "umbel-administrator"


@dataclass(frozen=True, slots=True)
class Documents:
    """The stored documents as text. A document that does not exist is "".

    Attributes:
        approved_images: The agent's extract of the audit record, for an approver who may not read the record.
        until_changed: Which denials apply to only one version of a request. See `answers.ChangeRequest`.
    """

    requests: str = ""
    answers: str = ""
    series: str = ""
    unrecorded: str = ""
    receipts: str = ""
    approved_images: str = ""
    until_changed: str = ""


Update = Callable[[str], str]


def _unchanged(text: str) -> str:
    return text


class ApprovalStore(Protocol):
    """The place where requests and answers are stored. Its methods raise OSError, ApiError or AccessError."""

    async def read(self) -> Documents: ...
    async def write_requests(self, text: str, receipts: str = "", approved_images: str = "") -> None: ...
    async def write_answers(
        self, text: str, before: str, document: str = ANSWERS, update: Update = _unchanged, *, until_changed: str = ""
    ) -> bool:
        """Writes the answers or the series, unless the document has changed since ``before`` was read.

        Args:
            document: ANSWERS or SERIES.
            update: Changes the unrecorded decisions in the same write.
            until_changed: Stored together with ANSWERS.

        Returns:
            False if the document has changed.
        """
        ...

    def changes(self) -> AsyncIterator[None]:
        """Yields forever, whenever answers or series may have changed, and once at the start."""
        ...

    async def delete(self, unrecorded: str = "") -> None:
        """Deletes everything, and leaves only these decisions."""
        ...


class FolderStore:
    """An `ApprovalStore` in the agent's state directory."""

    def __init__(self, state: Path) -> None:
        self._folder = state.expanduser() / "approvals"
        self._reserve = DiskReserve(state.expanduser())

    async def read(self) -> Documents:
        return Documents(
            *(self._text(name) for name in (*DOCUMENTS, UNRECORDED, RECEIPTS, APPROVED_IMAGES, UNTIL_CHANGED))
        )

    async def write_requests(self, text: str, receipts: str = "", approved_images: str = "") -> None:
        self._write_if_changed(APPROVED_IMAGES, approved_images)
        self._write(REQUESTS, text)
        self._write_if_changed(RECEIPTS, receipts)
        self._refill_reserve()

    async def write_answers(
        self, text: str, before: str, document: str = ANSWERS, update: Update = _unchanged, *, until_changed: str = ""
    ) -> bool:
        with self._locked():
            if self._text(document) != before:
                return False
            # The agent reads when the answers change, so the decisions go first. A denial must not fail for them.
            decisions = self._text(UNRECORDED)
            with suppress(OSError):
                self._write_if_changed(UNRECORDED, update(decisions))
            try:
                if document == ANSWERS:
                    self._write_if_changed(UNTIL_CHANGED, until_changed)
                self._write(document, text)
            except OSError:
                self._write_if_changed(UNRECORDED, decisions)
                raise
            self._refill_reserve()
        return True

    async def changes(self) -> AsyncIterator[None]:
        last_stamps: object = ()  # differs from every stamp, so that the first look yields although no file exists
        while True:
            stamps = [stamp(self._folder / name) for name in (ANSWERS, SERIES)]
            if stamps != last_stamps:
                last_stamps = stamps
                yield
            await asyncio.sleep(POLL_SECONDS)

    async def delete(self, unrecorded: str = "") -> None:
        with self._locked():
            for name in (*DOCUMENTS, RECEIPTS, APPROVED_IMAGES, UNTIL_CHANGED):
                (self._folder / name).unlink(missing_ok=True)
            if unrecorded:
                with suppress(OSError):  # on a full disk, the file stays as it is
                    self._write_if_changed(UNRECORDED, unrecorded)
            else:
                (self._folder / UNRECORDED).unlink(missing_ok=True)
            self._reserve.remove()

    def _refill_reserve(self) -> None:
        longest = max(len(self._text(name)) for name in OF_ADMINISTRATOR)
        with as_owner(self._folder.parent):
            self._reserve.refill(longest)

    def _write_if_changed(self, name: str, text: str) -> None:
        if self._text(name) != text:
            self._write(name, text)

    def _write(self, name: str, text: str) -> None:
        with as_owner(self._folder.parent):
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            try:
                write_private(self._folder / name, text.encode())
            except OSError as error:
                if name not in OF_ADMINISTRATOR:
                    raise
                self._reserve.write_after(error, self._folder / name, text)

    def _text(self, name: str) -> str:
        try:
            return (self._folder / name).read_bytes().decode("utf-8", "replace")
        except FileNotFoundError:
            return ""

    @contextmanager
    def _locked(self) -> Iterator[None]:
        with ExitStack() as stack:
            with as_owner(self._folder.parent):
                self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
                stack.enter_context(locked(self._folder / "lock"))
            yield


@contextmanager
def as_owner(folder: Path) -> Iterator[None]:
    """Writes as the folder's owner, if this process is root.

    An administrator may answer as root, and the agent's own user has to read the answers. Whoever has taken over the
    agent could put a link there, and root would write to wherever it leads.
    """
    if os.geteuid() != 0 or not exists(folder):
        yield
        return
    owner = folder.stat()
    group = os.getegid()
    os.setegid(owner.st_gid)
    os.seteuid(owner.st_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)


class ConfigMapStore:
    """An `ApprovalStore` in ConfigMaps of the agent's namespace.

    ``agent`` is the name of the Secret with the agent's access to its hub. It is part of the ConfigMaps' names, because
    silos with the same name but different hubs may share a namespace.

    Earlier releases had one pair of ConfigMaps for all agents. That pair is still read until the agent has its own. It
    is also used by an agent that has no such Secret.
    """

    def __init__(self, api: kube.Kube, namespace: str, silo: str, agent: str = "") -> None:
        self._api = api
        self._namespace = namespace
        self._silo = silo
        self._agent = agent

    async def read(self) -> Documents:
        data = await self._data()
        unrecorded = data[ANSWERS].get(UNRECORDED, "") + data[SERIES].get(UNRECORDED, "")
        requests, answers, series = (data[name].get(name, "") for name in DOCUMENTS)
        receipts, approved_images = (data[REQUESTS].get(name, "") for name in (RECEIPTS, APPROVED_IMAGES))
        return Documents(
            requests=requests,
            answers=answers,
            series=series,
            unrecorded=unrecorded,
            receipts=receipts,
            approved_images=approved_images,
            until_changed=data[ANSWERS].get(UNTIL_CHANGED, ""),
        )

    async def _data(self) -> dict[str, dict[str, str]]:
        """Returns the data of each document's ConfigMap."""
        data_by_name = self._upgrade(await _list_data(self._api, self._namespace, self._silo))
        return {name: data_by_name.get(self._name(name), {}) for name in DOCUMENTS}

    def _upgrade(self, stored: Mapping[str, dict[str, str]]) -> dict[str, dict[str, str]]:
        """Gives the agent each shared ConfigMap of an earlier release for which it has none of its own yet."""
        return {self._name(name): stored.get(self._legacy_name(name), {}) for name in DOCUMENTS} | dict(stored)

    async def write_requests(self, text: str, receipts: str = "", approved_images: str = "") -> None:
        config_map = self._config_map(REQUESTS, text, {RECEIPTS: receipts, APPROVED_IMAGES: approved_images})
        await self._api.apply(config_map, manager=AGENT_MANAGER)

    async def write_answers(
        self, text: str, before: str, document: str = ANSWERS, update: Update = _unchanged, *, until_changed: str = ""
    ) -> bool:
        live = await self._api.get(kube.CONFIG_MAP, self._name(document), self._namespace)
        data = (await self._data())[document]
        if data.get(document, "") != before:
            return False
        config_map = self._config_map(document, text, {UNRECORDED: update(data.get(UNRECORDED, ""))})
        if until_changed or UNTIL_CHANGED in data:  # an apply does not remove a key that `create` has written
            config_map["data"][UNTIL_CHANGED] = until_changed
        if live is not None:  # if two administrators write at once, one of them has to read again
            config_map["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"]
        try:
            await (self._api.apply(config_map, manager=ADMINISTRATOR) if live else self._api.create(config_map))
        except kube.ApiError as error:
            if error.status == 409:
                return False
            raise
        return True

    async def changes(self) -> AsyncIterator[None]:
        yield  # a refused watch yields nothing, so the caller has to read once to get the error
        async for change, _ in self._api.watch(kube.CONFIG_MAP, self._namespace, selector=_selector(self._silo)):
            if change != "LISTED":  # a list is followed by SYNCED
                yield

    async def delete(self, unrecorded: str = "") -> None:
        """Deletes the agent's ConfigMaps, and those of earlier releases if no other agent may still read them."""
        existing = set(await _list_data(self._api, self._namespace, self._silo))
        own_names = {self._name(name) for name in DOCUMENTS}
        legacy = {self._legacy_name(name) for name in DOCUMENTS}
        is_last_agent = existing <= own_names | legacy
        removable = existing if is_last_agent else existing & own_names
        for name in removable:
            await self._api.delete(kube.CONFIG_MAP, name, self._namespace)
        if unrecorded:  # the chart's hook may delete and create the answers, but not change them
            await self._api.create(self._config_map(ANSWERS, "", {UNRECORDED: unrecorded}))

    def _legacy_name(self, document: str) -> str:
        """Returns the name of the ConfigMap that all agents shared in earlier releases."""
        return _name(document, self._silo)

    def _name(self, document: str) -> str:
        return _name(document, self._silo, self._agent)

    def _config_map(self, document: str, text: str, more: Mapping[str, str]) -> kube.Object:
        data = {document: text} | {name: value for name, value in more.items() if value}
        labels = {names.MANAGED_BY: "umbel", SILO: self._silo, names.COMPONENT: "approvals"}
        metadata = {"name": self._name(document), "namespace": self._namespace, "labels": labels}
        return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}


async def stores_of(api: kube.Kube, namespace: str, silo: str) -> list[ConfigMapStore]:
    """Returns the store of each agent of the silo. There are several if the silo belongs to several hubs."""
    data_by_name = await _list_data(api, namespace, silo)
    # An uninstalled agent may have left only its unrecorded decisions, with its answers.
    has_requests = any(name.partition(".")[0] == _name(REQUESTS, silo) for name in data_by_name)
    prefix = _name(REQUESTS if has_requests else ANSWERS, silo) + "."
    agents = sorted(name.removeprefix(prefix) for name in data_by_name if name.startswith(prefix))
    return [ConfigMapStore(api, namespace, silo, agent) for agent in agents or [""]]


async def _list_data(api: kube.Kube, namespace: str, silo: str) -> dict[str, dict[str, str]]:
    """Returns the data of each of the silo's ConfigMaps, by the name of the ConfigMap."""
    listed = await api.list(kube.CONFIG_MAP, namespace, selector=_selector(silo))
    return {item["metadata"]["name"]: item.get("data") or {} for item in listed}


def _selector(silo: str) -> str:
    return f"{SILO}={silo},{names.COMPONENT}=approvals"


def _name(document: str, silo: str, agent: str = "") -> str:
    return f"umbel-{document.removesuffix('.json')}-{silo}" + (f".{agent}" if agent else "")
