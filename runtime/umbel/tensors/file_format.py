"""The format of safetensors files. Unlike the library, this reads into views, and writes without a copy."""

import itertools
import json
import struct
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from umbel.tensors.layout import Array

CODES = {
    "float16": "F16",
    "bfloat16": "BF16",
    "float32": "F32",
    "float64": "F64",
    "int8": "I8",
    "int16": "I16",
    "int32": "I32",
    "int64": "I64",
    "uint8": "U8",
    "uint16": "U16",
    "uint32": "U32",
    "uint64": "U64",
    "bool": "BOOL",
}
NAMES = {code: name for name, code in CODES.items()}

Spec = tuple[str, str, tuple[int, ...], int]  # name, dtype, shape, bytes


def read_header(path: Path) -> tuple[dict[str, Any], int]:
    """Returns the file's JSON header, and the offset at which the data begins."""
    with path.open("rb") as file:
        (length,) = struct.unpack("<Q", file.read(8))
        return json.loads(file.read(length)), 8 + length


def mapped_bytes(path: Path, mode: Literal["r", "c"]) -> NDArray[np.uint8]:
    """Returns a view of a file, which takes no memory. With "c" it can be changed, and the file stays as it is."""
    return np.asarray(np.memmap(path, np.uint8, mode))


def arrays_in(path: Path, mode: Literal["r", "c"] | None) -> dict[str, Array]:
    """Reads the tensors of a valid file whose dtypes are in ``CODES``, in the order of their data.

    Args:
        mode: The memory-mapping mode (see ``mapped_bytes``), or None to load the arrays into memory.

    Raises:
        OSError: The file cannot be read.
    """
    header, start = read_header(path)
    header.pop("__metadata__", None)
    whole = mapped_bytes(path, mode)[start:] if mode else None
    arrays = {}
    for name, tensor in sorted(header.items(), key=lambda item: item[1]["data_offsets"]):
        begin, end = tensor["data_offsets"]
        data = np.fromfile(path, np.uint8, end - begin, offset=start + begin) if whole is None else whole[begin:end]
        arrays[name] = data.view(NAMES[tensor["dtype"]]).reshape(tensor["shape"])
    return arrays


def contents(arrays: Mapping[str, Array], metadata: Mapping[str, str]) -> Iterator[memoryview]:
    """Returns the bytes of a file in pieces. Raises ValueError for a dtype that is not in `CODES`."""
    ordered = sorted(arrays.items(), key=lambda item: -item[1].dtype.itemsize)  # keeps every tensor aligned
    for name, array in ordered:
        if array.dtype.name not in CODES:
            raise ValueError(f"{name!r} is {array.dtype.name}; use one of {', '.join(CODES)}")
    specs = [(name, a.dtype.name, a.shape, a.nbytes) for name, a in ordered]
    return itertools.chain([memoryview(header_of(specs, metadata))], (bytes_of(array) for _, array in ordered))


def header_of(specs: Sequence[Spec], metadata: Mapping[str, str]) -> bytes:
    """Returns the header: its length, and JSON with so many spaces that the data begins at a multiple of eight
    bytes."""
    header: dict[str, Any] = {"__metadata__": dict(metadata)}
    offset = 0
    for name, dtype, shape, nbytes in specs:
        header[name] = {"dtype": CODES[dtype], "shape": list(shape), "data_offsets": [offset, offset + nbytes]}
        offset += nbytes
    text = json.dumps(header, separators=(",", ":")).encode()
    text += b" " * (-len(text) % 8)
    return struct.pack("<Q", len(text)) + text


def bytes_of(array: Array) -> memoryview:
    """Returns the little-endian bytes of an array, without a copy if it is contiguous."""
    plain = np.asarray(array, dtype=array.dtype.newbyteorder("<"), order="C")
    return plain.reshape(-1).view(np.uint8).data
