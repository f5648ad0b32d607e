"""JSON values with NumPy arrays among them, as bytes: the payload of a question, and the state of a program.

The bytes are the length of a JSON text (8 bytes, little-endian), that text, and the arrays' values one after another.
In the text an array is ``{"$array": [dtype, shape]}``.
"""

import json
import math
import re
from collections.abc import Mapping
from typing import Any

import numpy as np

ARRAY = "$array"
KINDS = "biufU"  # NumPy's codes for booleans, signed and unsigned integers, floats and text
HEAD = 8  # bytes for the length of the JSON text


def pack(values: Mapping[str, Any]) -> bytes:
    """Encodes JSON values and NumPy arrays as bytes.

    Raises:
        TypeError: A value cannot be packed. The message names the path to that value.
    """
    arrays: list[bytes] = []

    def extract_arrays(value: Any, path: str) -> Any:
        if isinstance(value, np.ndarray) and value.dtype.kind in KINDS:
            dtype = value.dtype.newbyteorder("<")
            arrays.append(value.astype(dtype, copy=False).tobytes())
            return {ARRAY: [dtype.str, value.shape]}
        if isinstance(value, np.generic) and value.dtype.kind in KINDS:
            return value.item()
        if isinstance(value, Mapping):
            if not all(isinstance(key, str) and key != ARRAY for key in value):
                raise TypeError(f"{path or 'it'} has a key that is not a string, or is {ARRAY}")
            return {key: extract_arrays(inner, f"{path}.{key}".lstrip(".")) for key, inner in value.items()}
        if isinstance(value, list | tuple):
            return [extract_arrays(inner, path) for inner in value]
        if value is None or isinstance(value, str | int | float):
            return value
        raise TypeError(f"{path} is a {type(value).__name__}; use JSON values and NumPy arrays of numbers or text")

    text = json.dumps(extract_arrays(values, ""), separators=(",", ":")).encode()
    return b"".join([len(text).to_bytes(HEAD, "little"), text, *arrays])


def unpack(packed: bytes) -> dict[str, Any]:
    """Decodes the result of `pack`.

    Raises:
        ValueError: The bytes are not packed values.
    """
    start = HEAD + int.from_bytes(packed[:HEAD], "little")
    text_end = start

    # The parser meets the placeholders in the order in which `pack` has appended their values.
    def restore_array(node: dict[str, Any]) -> Any:
        nonlocal start
        if ARRAY not in node:
            return node
        dtype, shape = node[ARRAY]
        # NumPy has a whole language for types, of which `pack` writes only the simplest form.
        if not re.fullmatch(f"[<>|]?[{KINDS}][0-9]+", dtype) or min(shape, default=0) < 0:
            raise ValueError("an array has an unknown type or shape")
        array = np.frombuffer(packed, dtype, math.prod(shape), start).reshape(shape).copy()
        start += array.nbytes
        return array

    try:
        values = json.loads(packed[HEAD:text_end], object_hook=restore_array)
    except (TypeError, LookupError, OverflowError, RecursionError, SyntaxError) as error:
        raise ValueError(f"invalid packed values ({error})") from None
    if not isinstance(values, dict) or start != len(packed):
        raise ValueError("invalid packed values")
    return values
