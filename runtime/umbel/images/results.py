"""Keeps the manifests, models, records and reports of jobs out of an image, which every silo can read.

They are recognized by the marks that Umbel writes into them, and not by their names. Only files that would otherwise
go in are examined, such as those in a folder that a line of the ignore file lets in.
"""

import contextlib
import json
import re
from collections.abc import Collection, Sequence
from pathlib import Path

from umbel.images import context
from umbel.images.context import Parts
from umbel.images.packages import MAX_MANIFEST_BYTES
from umbel.job import JobError
from umbel.manifest.read import mapping
from umbel.report.style import STYLE
from umbel.server.initial_model import OF_SCRIPT

HEAD_BYTES = 4096
LONGEST_HEADER = 100_000_000  # that safetensors allows
MODEL_MARKS = {"buffers", "job_uid"}  # in the metadata of a server's models, and of a silo's
RECORD_MARK = re.compile(rb'\{\s*"format":\s*\d+,\s*"uid":\s*"[^"]*",\s*"madeBy":')
REPORT_MARKS = (" · Umbel</title>".encode(), f"</title><style>{STYLE[:100]}".encode())  # the second: of a program's
CARD_MARK = re.compile(rb"(?m)^(This is the model after round \d+ of |The model came without a record, )")
RUN_MARK = re.compile(rb'\{\s*"uid":\s*"[^"]*",\s*"source":')
EXPORT = "an exported model"
RUN = "the directory of a run"
MANIFEST = "a job's manifest"


def find_unnamed(folder: Path, paths: Collection[Path], named: Sequence[Parts]) -> set[Path]:
    """Returns the ``paths`` that belong to a result, unless a pattern in ``named`` names them or their result.

    The weights of an export and the history of a run have no marks, so the card and run.json stand for their folders.
    """
    kinds = {path: _kind(folder / path) for path in paths if context.has_content(folder / path)}
    found = {path.parent if kind in (EXPORT, RUN) else path for path, kind in kinds.items() if kind} - {Path()}

    def is_named(path: Path) -> bool:
        return any(_names(pattern, path) for pattern in named)

    unnamed = set()
    for path in paths:
        results = found.intersection((path, *path.parents))
        if results and not any(map(is_named, (path, *results))):
            unnamed.add(path)
    return unnamed


def _names(pattern: Parts, path: Path) -> bool:
    """Whether the pattern spells out this path. ``?`` may stand for an unusual character, and ``/**`` may follow."""
    parts = pattern[:-1] if pattern and pattern[-1] == "**" else pattern
    if parts == path.parts:
        return True
    return len(parts) == len(path.parts) and "*" not in "".join(parts) and context.covers(parts, path.parts)


def _kind(path: Path) -> str:
    """Returns what the file's marks say that it is, or ""."""
    with contextlib.suppress(OSError, ValueError, RecursionError), path.open("rb") as file:
        head = file.read(HEAD_BYTES)
        if RECORD_MARK.match(head):
            return "a model's record"
        if head.startswith(b"<!doctype html>") and any(mark in head for mark in REPORT_MARKS):
            return "a report"
        if path.name == "README.md" and CARD_MARK.search(head):
            return EXPORT
        if path.name == "run.json" and RUN_MARK.match(head):
            return RUN
        # A safetensors file begins with the length of its header, which is a JSON object.
        header_bytes = int.from_bytes(head[:8], "little")
        if head[8:9] == b"{" and header_bytes <= LONGEST_HEADER:
            file.seek(8)
            metadata = json.loads(file.read(header_bytes)).get("__metadata__")
            if isinstance(metadata, dict) and MODEL_MARKS & metadata.keys() and OF_SCRIPT not in metadata:
                return "a model"
        if _is_manifest(path):
            return MANIFEST
    return ""


def _is_manifest(path: Path) -> bool:
    """Whether the file is a FederatedJob, which names the job's silos and gets a new digest in each build."""
    if path.suffix not in (".yaml", ".yml", ".json") or path.stat().st_size > MAX_MANIFEST_BYTES:
        return False
    try:
        return b"FederatedJob" in path.read_bytes() and mapping(path).get("kind") == "FederatedJob"
    except JobError:
        return False
