"""Computes the digest of a model's shared tensors.

The digest of a file differs between the hub and the silos, whose files have other metadata and private tensors. This
one covers only names, types, shapes and values, so it is the same everywhere.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from safetensors import SafetensorError, safe_open

from umbel.tensors.file_format import CODES, NAMES, bytes_of, read_header
from umbel.tensors.layout import Array

READ_BYTES = 1 << 20


def digest_tensors(arrays: Mapping[str, Array]) -> str:
    """Returns the SHA-256 over the tensors in the order of their names: for each a line of JSON, and then its bytes."""
    digest = hashlib.sha256()
    for name in sorted(arrays):
        array = arrays[name]
        digest.update(_encode_heading(name, CODES[array.dtype.name], array.shape))
        digest.update(bytes_of(array))
    return f"sha256:{digest.hexdigest()}"


def digest_stored_tensors(model: Path, names: Iterable[str]) -> str:
    """Like `digest_tensors`, for these tensors of a valid file. Raises OSError.

    The file is read in pieces, because mapping it would add the model's size to the process's resident memory.
    """
    header, start = read_header(model)
    digest = hashlib.sha256()
    with model.open("rb") as file:
        for name in sorted(names):
            tensor = header[name]
            digest.update(_encode_heading(name, tensor["dtype"], tensor["shape"]))
            begin, end = tensor["data_offsets"]
            file.seek(start + begin)
            for offset in range(begin, end, READ_BYTES):
                digest.update(file.read(min(READ_BYTES, end - offset)))
    return f"sha256:{digest.hexdigest()}"


def describe_tensors(arrays: Mapping[str, Array]) -> dict[str, Any]:
    """Returns a record's ``tensors``. The names tell a silo's shared tensors from its private ones."""
    return {"digest": digest_tensors(arrays), "names": sorted(arrays)}


def describe_stored_tensors(model: Path) -> dict[str, Any]:
    """Like `describe_tensors`, for all tensors of a file. Raises like `list_tensors`."""
    names = list_tensors(model)
    return {"digest": digest_stored_tensors(model, names), "names": names}


def list_tensors(model: Path) -> list[str]:
    """Returns the sorted names of a model's tensors. Raises OSError, or ValueError for a file that is no model."""
    try:
        # The library checks the header, which `read_header` trusts.
        with safe_open(str(model), framework="numpy"):
            header, _ = read_header(model)
    except SafetensorError as error:
        raise ValueError(f"is not a safetensors file ({error})") from None
    header.pop("__metadata__", None)
    for tensor in header.values():
        if tensor["dtype"] not in NAMES:
            raise ValueError(f"has tensors of the type {tensor['dtype']!r}, which Umbel does not write")
    return sorted(header)


def _encode_heading(name: str, dtype_code: str, shape: Sequence[int]) -> bytes:
    return json.dumps([name, dtype_code, shape], separators=(",", ":")).encode() + b"\n"
