"""Appends entries to the audit record. Nothing that is stored is ever changed or removed."""

import asyncio
import datetime
from collections.abc import Iterable, Iterator

from umbel.status import reasons
from umbel_operator import kube
from umbel_operator.agent.audit import chain, entries
from umbel_operator.agent.audit.chain import Chain, Entry
from umbel_operator.agent.decisions.ledger import Grants
from umbel_operator.agent.storage.audit_parts import RecordStore
from umbel_operator.agent.storage.privacy import DamagedRecord
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.kube.kubeconfig import AccessError
from umbel_operator.service import logs

PART_CHARACTERS = 64_000  # a part is written whole for each entry, so the next part begins after so many
RETRY_SECONDS = 10.0
TRIES = 20  # when other writers are faster


class AuditRecord:
    """The audit record as one writer sees it. Entries wait in memory from `note` until `save` has stored them."""

    def __init__(self, store: RecordStore) -> None:
        self._store = store
        self._parts: dict[int, str] | None = None  # as they were last read or written
        self._chain = Chain()
        self._intact: list[Entry] = []  # the entries when the record was last found intact
        self._stored: dict[entries.Subject, Entry] = {}  # the content of the last entry about each subject
        self._noted: dict[entries.Subject, Entry] = {}
        self._waiting: list[tuple[str, Entry]] = []  # each with its time
        self._saving = asyncio.Lock()
        self._fault = ""

    def note(self, *contents: Entry) -> None:
        for content in contents:
            subject = entries.subject_of(content)
            if self._noted.get(subject) != content:
                self._noted[subject] = content
                self._waiting.append((_now(), content))

    def stored(self) -> list[Entry]:
        """Returns the entries that the record had when it was last read or written."""
        return list(self._chain.entries)

    def known(self) -> Iterator[Entry]:
        """Yields the entries that the record had when it was last read or written, and then those that wait."""
        yield from self._chain.entries
        yield from (content for _, content in self._waiting)

    def completed(self, grants: Grants) -> Grants:
        """Returns the ledgers with all debits that the record had when it was last read or written."""
        return entries.completed(grants, self._chain.entries)

    async def save(self) -> None:
        """Stores the waiting entries. Raises DamagedRecord, OSError, ApiError or AccessError; then they go on
        waiting."""
        async with self._saving:
            for _ in range(TRIES):
                if self._parts is not None and not self._waiting and not self._chain.faults:
                    return
                parts = await self._read()
                while self._waiting and await self._append(parts, *self._waiting[0]):
                    del self._waiting[0]
            raise OSError("another process keeps writing to it")

    async def saved(self, *, read_again: bool = False) -> bool:
        """Saves like `save`, but returns whether saving succeeded, and logs each fault once.

        Args:
            read_again: Whether to read the record even if no entry is waiting, because another agent may have added
                entries.
        """
        try:
            if read_again:
                async with self._saving:
                    await self._read()
            await self.save()
        except (DamagedRecord, OSError, kube.ApiError, AccessError) as error:
            if self._fault != str(error):
                message = "the audit record cannot be written, so no new client starts; running clients continue"
                logs.error(message, name=self._store.where, error=str(error))
            self._fault = str(error)
            return False
        self._fault = ""
        return True

    async def keep_saving(self) -> None:
        """Runs forever, so that entries are stored after a fault although no client changes."""
        while True:
            await asyncio.sleep(RETRY_SECONDS)
            if self._waiting:
                await self.saved()

    async def _read(self) -> dict[int, str]:
        """Reads all parts, because another agent or the administrator may have written, or damaged, any of them."""
        parts = await self._store.parts()
        if parts != self._parts:
            self._chain = chain.read(parts)
            self._stored = {entries.subject_of(entry): chain.content_of(entry) for entry in self._chain.entries}
        self._parts = parts
        require_intact(self._chain, self._store)
        if self._intact is not self._chain.entries:
            self._waiting[:0] = [(entry["time"], chain.content_of(entry)) for entry in self._find_lost_entries()]
            self._intact = self._chain.entries
        return parts

    def _find_lost_entries(self) -> list[Entry]:
        """Returns the entries that the record no longer has, as after it was restored from an older backup. One is left
        out if the record has a later entry about its subject, which has to stay the last."""
        last = {entries.subject_of(entry): entry for entry in self._chain.entries}
        lost: list[Entry] = []
        reached = set()  # the subjects whose last stored entry has been reached
        for entry in reversed(self._intact):
            subject = entries.subject_of(entry)
            stored = last.get(subject)
            if stored is not None and (stored["time"] > entry["time"] or _same(stored, entry)):
                reached.add(subject)
            if subject not in reached and entry["audit"] != chain.RESUMED:
                lost.append(entry)
        return lost[::-1]

    async def _append(self, parts: dict[int, str], time: str, content: Entry) -> bool:
        """Stores an entry, unless it says nothing new. Returns False if somebody else was faster."""
        subject = entries.subject_of(content)
        if self._stored.get(subject) == content or (content["audit"] == entries.GONE and subject not in self._stored):
            return True
        entry = chain.linked(content, self._chain.next_number, time, self._chain.head)
        part, before = max(parts.items(), default=(1, ""))
        if len(before) >= PART_CHARACTERS:
            part = part + 1
            before = ""
        text = before + chain.line_of(entry)
        if not await self._store.replace(part, before, text):
            return False
        parts[part] = text
        self._stored[subject] = content
        self._chain.entries.append(entry)
        return True


def unusable() -> BackendError:
    message = (
        "the silo's audit record is full, corrupt or unreachable, so new clients cannot start; see the agent's log"
    )
    return BackendError(reasons.AUDIT_RECORD_UNUSABLE, message, temporary=True)


def _same(one: Entry, other: Entry) -> bool:
    """Whether two entries differ only in their place in the chain."""
    return one["time"] == other["time"] and chain.content_of(one) == chain.content_of(other)


def require_intact(record: Chain, store: RecordStore) -> None:
    """Checks that the audit record is undamaged.

    Raises:
        DamagedRecord: If the record has a fault.
    """
    if record.faults:
        remedy = "restore it from a backup, or keep it as it is and continue with `umbel agent audit --resume`"
        raise DamagedRecord(f"the audit record in {store.where} is corrupt: {record.faults[0]}; {remedy}")


async def append(store: RecordStore, contents: Iterable[Entry]) -> None:
    """Appends entries to the audit record, and raises the same errors as `AuditRecord.save`."""
    record = AuditRecord(store)
    record.note(*contents)
    await record.save()


async def resume(store: RecordStore, by: str) -> None:
    """Continues a damaged record in a new part, whose first entry names the damage. Leaves an intact one alone."""
    parts = await store.parts()
    record = chain.read(parts)
    if record.faults:
        content = {"audit": chain.RESUMED, "by": by, "faults": record.faults[:10]}
        entry = chain.linked(content, record.next_number, _now(), chain.seal_of(parts))
        await store.replace(max(parts) + 1, "", chain.line_of(entry))


def _now() -> str:
    return datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
