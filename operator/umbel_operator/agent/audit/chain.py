"""The format of the audit record, and its check. Pure.

The record consists of numbered parts, and each part of JSON lines. An entry has the hash of the entry before it in
``previous``, and its own in ``hash``: the SHA-256 of all its other fields, as compact JSON in ASCII with sorted keys.
So an entry cannot be changed or removed without changing every later hash.
"""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

Entry = dict[str, Any]
Parts = Mapping[int, str]  # the text of each part by its number, from 1

LINKS = ("number", "time", "previous", "hash")  # the fields that place an entry in the chain
RESUMED = "resumed"  # the event with which the administrator continues a damaged record


@dataclass
class Chain:
    """The audit record as it was read and checked.

    Attributes:
        entries: All entries that match their own hash.
        faults: The damage since the record was last resumed.
        earlier_faults: The damage before the record was last resumed.
    """

    entries: list[Entry] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    earlier_faults: list[str] = field(default_factory=list)

    @property
    def head(self) -> str:
        """The hash of the last entry, which stands for the whole record so far."""
        return str(self.entries[-1]["hash"]) if self.entries else ""

    @property
    def next_number(self) -> int:
        return int(self.entries[-1]["number"]) + 1 if self.entries else 1


def linked(content: Mapping[str, Any], number: int, time: str, previous: str) -> Entry:
    entry = {"number": number, "time": time, **content, "previous": previous}
    return {**entry, "hash": _hash(entry)}


def content_of(entry: Entry) -> Entry:
    return {name: value for name, value in entry.items() if name not in LINKS}


def line_of(entry: Entry) -> str:
    return json.dumps(entry, separators=(",", ":")) + "\n"


def seal_of(parts: Parts) -> str:
    """Returns the ``previous`` value of a ``resumed`` entry, which is a hash of all earlier parts, even if damaged."""
    return _hash({str(number): text for number, text in parts.items()})


def read(parts: Parts) -> Chain:
    chain = Chain()
    for part in sorted(parts):
        if not parts[part].endswith("\n"):
            chain.faults.append(f"part {part} is cut short")
        for line_number, line in enumerate(parts[part].splitlines(), 1):
            entry = _parse_intact_entry(line)
            if entry is None:
                chain.faults.append(f"line {line_number} of part {part} was changed")
                continue
            if entry["audit"] == RESUMED and entry["previous"] == seal_of({n: parts[n] for n in parts if n < part}):
                chain.earlier_faults = chain.earlier_faults + chain.faults
                chain.faults = []
            elif entry["previous"] != chain.head:
                chain.faults.append(f"what came before entry {entry['number']} is missing or was changed")
            chain.entries.append(entry)
    return chain


def _parse_intact_entry(line: str) -> Entry | None:
    try:
        entry = dict(json.loads(line))
    except ValueError, TypeError, RecursionError:
        return None
    is_complete = entry.keys() >= {"audit", *LINKS} and isinstance(entry["number"], int)
    hashed_fields = {name: value for name, value in entry.items() if name != "hash"}
    return entry if is_complete and entry["hash"] == _hash(hashed_fields) else None


def _hash(fields: Mapping[str, Any]) -> str:
    return hashlib.sha256(json.dumps(fields, sort_keys=True, separators=(",", ":")).encode()).hexdigest()
