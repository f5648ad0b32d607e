"""Writes a record beside its model, and checks a model's file against its record."""

import json
from pathlib import Path
from typing import Any

from umbel.common import files
from umbel.errors import CliError
from umbel.provenance.digest import digest_stored_tensors, list_tensors

FORMAT = 1
SUFFIX = ".record.json"
NO_RECORD = "has no provenance record; Umbel 0.5 and earlier did not write records"

Record = dict[str, Any]


def name_record(model: str) -> str:
    """Returns the path or the URI of a model's record, like ``model.record.json`` for ``model.safetensors``."""
    return model.removesuffix(".safetensors") + SUFFIX


def locate_record(model: Path) -> Path:
    return Path(name_record(str(model)))


def encode_record(record: Record) -> bytes:
    return json.dumps(record, indent=2, ensure_ascii=False).encode() + b"\n"


def write_record(model: Path, record: Record | None) -> None:
    """Writes the record next to the model file.

    Args:
        record: None removes a record left by an earlier model of the same name.

    Raises:
        OSError: The file cannot be written or removed.
    """
    if record is None:
        locate_record(model).unlink(missing_ok=True)
    else:
        files.replace(locate_record(model), encode_record(record))


def parse_record(content: bytes) -> Record | None:
    """Returns None unless the content has all that a check needs."""
    try:
        record: Record = json.loads(content)
        names = record["tensors"]["names"]
        texts = [record["tensors"]["digest"], record["manifest"]["metadata"]["name"], *names]
        has_numbers = isinstance(record["format"], int) and isinstance(record["round"], int)
    except ValueError, KeyError, TypeError, RecursionError:
        return None
    has_names = isinstance(names, list) and bool(names)
    return record if has_numbers and has_names and all(isinstance(text, str) for text in texts) else None


def read_record(path: Path) -> Record:
    """Reads a model's record, and checks its format version.

    Raises:
        CliError: The file is unreadable, is not a record, or is from a later release.
    """
    remedy = f"specify the *{SUFFIX} that came with the model"
    try:
        record = parse_record(path.read_bytes())
    except OSError as error:
        raise CliError(f"{path}: cannot be read ({error.strerror}); {remedy}") from None
    if record is None:
        raise CliError(f"{path}: is not a model record; {remedy}")
    if record["format"] > FORMAT:
        raise CliError(f"{path}: is from a later release of Umbel; check the model with that release")
    return record


def check_model(model: Path, record: Record) -> tuple[bool, str]:
    """Returns whether the file has the record's shared tensors, and a sentence on what it holds. Raises CliError."""
    try:
        names = set(list_tensors(model))
    except (OSError, ValueError) as error:
        raise CliError(f"{model}: {error}; specify a model that a job wrote") from None
    tensors = record["tensors"]
    which = f"of {record['manifest']['metadata']['name']} after round {record['round']}"
    missing = [name for name in tensors["names"] if name not in names]
    if missing:
        return False, f"is not the model {which}: it lacks {len(missing)} of its tensors, such as {missing[0]!r}"
    digest = digest_stored_tensors(model, tensors["names"])
    others = len(names - set(tensors["names"]))
    unchecked = f"; its other tensors ({others}) are not in the record, and were not checked" if others else ""
    if digest == tensors["digest"]:
        return True, f"is the model {which}; the digest of its tensors (not of the file) is {digest}{unchecked}"
    if digest == tensors.get("personalDigest"):
        shared = f"the digest of the shared model's tensors is {tensors['digest']}"
        return True, f"is this silo's personal model {which}; {shared}{unchecked}"
    hint = "; a silo's personal model matches only that silo's record" if record.get("personalModels") else ""
    return False, f"is not the model {which}: its tensors have the digest {digest}, and not {tensors['digest']}{hint}"
