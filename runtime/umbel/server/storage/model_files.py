"""Maps the tensors of a model that another program may have written, from one file or from shards."""

from collections.abc import Mapping
from pathlib import Path

from safetensors import SafetensorError, safe_open

from umbel.server.storage import model_uri, shards
from umbel.server.storage.tensors import read_arrays
from umbel.tensors.file_format import CODES
from umbel.tensors.layout import DTYPES, Array

READABLE = tuple(CODES[name] for name in DTYPES)  # safetensors' names of the types that a model may have


def read(path: Path) -> tuple[dict[str, Array], Mapping[str, str]]:
    """Returns the tensors and the metadata of a file, or of an index with its shards. Raises ValueError."""
    return _read_shards(path) if shards.is_index(path.name) else _read_file(path)


def _read_file(path: Path) -> tuple[dict[str, Array], Mapping[str, str]]:
    try:
        with safe_open(str(path), framework="numpy") as file:
            metadata = file.metadata() or {}
            codes = {name: file.get_slice(name).get_dtype() for name in file.keys()}  # noqa: SIM118
    except SafetensorError as error:
        raise ValueError(model_uri.no_safetensors(path, error)) from None
    for name, code in codes.items():
        if code not in READABLE:
            raise ValueError(f"tensor {name!r} is {code}; convert it to F32, or to one of {', '.join(READABLE)}")
    return read_arrays(path, mapped=True), metadata


def _read_shards(path: Path) -> tuple[dict[str, Array], Mapping[str, str]]:
    """Returns the tensors of all shards, and the metadata of their index."""
    index = shards.read_index(path)
    arrays = dict[str, Array]()
    for file, names in index.shards.items():
        try:
            shard_arrays, _ = _read_file(path.parent / file)
        except ValueError as error:
            raise ValueError(f"the shard {file!r}: {error}") from None
        differing = sorted(shard_arrays.keys() ^ set(names))
        if differing:
            fault = f"{path.name} and the shard {file!r} disagree on whether the shard contains {differing[0]!r}"
            raise ValueError(f"{fault}; use the index and the shards of one checkpoint")
        arrays |= shard_arrays
    return arrays, index.metadata
