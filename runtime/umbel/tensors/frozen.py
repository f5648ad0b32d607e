"""Compares frozen weights. Nobody trains them and they do not travel: every silo makes the same ones as the server,
which is checked by digests."""

from __future__ import annotations

import glob
from collections.abc import Iterable, Mapping

import numpy as np
import xxhash

from umbel.tensors.layout import Array

REMEDY = "give every silo the same ones, or freeze them in `train` instead, so that they are sent"


def digest(array: Array) -> str:
    """Returns a digest of type, shape and values. It detects different weights, but not an attack."""
    plain = np.asarray(array, order="C")
    hashed = xxhash.xxh3_128(f"{plain.dtype.name}{plain.shape}".encode())
    hashed.update(plain.reshape(-1).view(np.uint8).data)
    return hashed.hexdigest()


def difference(at_server: Mapping[str, str], in_silo: Mapping[str, str]) -> str:
    """Describes in one line how this silo's frozen weights differ from the server's. Returns "" if they are the same.

    Both arguments have digests by name.
    """
    differing = [name for name, expected in at_server.items() if in_silo.get(name) != expected]
    if not differing:
        return ""
    first = differing[0]
    count = f"{len(differing)} of {len(at_server)}"
    if first not in in_silo:
        return f"{first!r} is frozen at the server, but not in this silo's model; run the same code"
    return f"the frozen weights of this silo are not those of the server ({count} differ, {first!r} first); {REMEDY}"


def patterns(names: Iterable[str]) -> list[str]:
    """Returns patterns that match exactly these names. A client that does not know frozen weights treats them as
    private."""
    return [glob.escape(name) for name in names]
