"""Reads the index of a sharded safetensors checkpoint, as `save_pretrained` of transformers writes it."""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

IN_A_FOLDER = ("model.safetensors", "model.safetensors.index.json")  # in the order in which transformers looks for them


@dataclass(frozen=True, slots=True)
class ShardIndex:
    """The index of a sharded checkpoint.

    Attributes:
        shards: The tensor names in each file, by the file's path relative to the index.
        metadata: As in a safetensors file, where every value is a string.
    """

    shards: Mapping[str, list[str]]
    metadata: Mapping[str, str]


def is_index(name: str) -> bool:
    return name.endswith(".json")


def entry_of_folder(has: Callable[[str], bool]) -> str:
    """Returns the name of the model file or index in a folder.

    Args:
        has: Returns whether the folder contains a file of the given name.

    Raises:
        ValueError: The folder has neither a model file nor an index.
    """
    entry = next(filter(has, IN_A_FOLDER), None)
    if entry:
        return entry
    remedy = "write it with `save_pretrained`, or specify a safetensors file or index in it"
    raise ValueError(f"this folder has neither {' nor '.join(IN_A_FOLDER)}; {remedy}")


def read_index(path: Path) -> ShardIndex:
    """Reads and validates a shard index.

    A shard's name must stay within the index's folder. The shard itself may be a link, as in Hugging Face's cache.

    Raises:
        OSError: The file cannot be read.
        ValueError: The index is invalid. The message says what is wrong and how to fix it.
    """
    try:
        index = json.loads(path.read_bytes())
        files = dict(index["weight_map"])
        metadata = dict(index.get("metadata") or {})
    except ValueError, KeyError, TypeError, RecursionError:
        files = {}
        metadata = {}
    if not files or not all(isinstance(file, str) for file in files.values()):
        fault = "has no `weight_map` from tensors to files, so it is not a shard index"
        raise ValueError(f"{path.name} {fault}; specify {IN_A_FOLDER[1]}, or its folder")
    shards: dict[str, list[str]] = {}
    for tensor, file in files.items():
        if PurePosixPath(file).is_absolute() or ".." in PurePosixPath(file).parts:
            remedy = "put the shard next to the index, and list it without a path"
            raise ValueError(f"{path.name} names the shard {file!r}, which is outside its folder; {remedy}")
        shards.setdefault(file, []).append(tensor)
    texts = {key: value if isinstance(value, str) else json.dumps(value) for key, value in metadata.items()}
    return ShardIndex(dict(sorted(shards.items())), texts)


def check_complete(index: ShardIndex, has: Callable[[str], bool]) -> None:
    """Checks that every shard of the index exists.

    Args:
        has: Returns whether a file of the given name is beside the index.

    Raises:
        ValueError: A shard is missing.
    """
    missing = [file for file in index.shards if not has(file)]
    if missing:
        count = f"{len(missing)} of {len(index.shards)}"
        raise ValueError(f"the shard {missing[0]!r} is missing ({count}); put every shard next to the index")
