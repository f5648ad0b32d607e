"""Computes the digest of a model's shared tensors.

The digest of a file differs between the hub and the silos, whose files have other metadata and private tensors. This
one covers only names, types, shapes and values, so it is the same everywhere.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from safetensors import SafetensorError, safe_open

from umbel.tensors.file_format import CODES, arrays_in, bytes_of
from umbel.tensors.layout import Array


def digest_tensors(arrays: Mapping[str, Array]) -> str:
    """Returns the SHA-256 over the tensors in the order of their names: for each a line of JSON, and then its bytes."""
    digest = hashlib.sha256()
    for name in sorted(arrays):
        array = arrays[name]
        digest.update(json.dumps([name, CODES[array.dtype.name], array.shape], separators=(",", ":")).encode() + b"\n")
        digest.update(bytes_of(array))
    return f"sha256:{digest.hexdigest()}"


def describe_tensors(arrays: Mapping[str, Array]) -> dict[str, Any]:
    """Returns a record's ``tensors``. The names tell a silo's shared tensors from its private ones."""
    return {"digest": digest_tensors(arrays), "names": sorted(arrays)}


def map_tensors(model: Path) -> dict[str, Array]:
    """Returns views of a file's tensors, which take no memory. Raises OSError, or ValueError for another file."""
    try:
        # The library checks the header, which `arrays_in` trusts.
        with safe_open(str(model), framework="numpy"):
            return arrays_in(model, "r")
    except SafetensorError as error:
        raise ValueError(f"is no safetensors file ({error})") from None
    except KeyError as error:
        raise ValueError(f"has tensors of the type {error}, which Umbel does not write") from None
