"""The 4-bit difference between two versions of the global model, for ``spec.compression.model: Int4``.

The next version is defined as the previous one plus the decoded difference. Server and silos add it with the same
function, so they have the same bits. The strategy's steps go to the server's master copies, and what these are ahead of
the model is the residual: it is in the checkpoint, and enters the next difference.

Buffers, integers and regions too small to encode are sent as their new values.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.common import cores
from umbel.fused import loops
from umbel.tensors import codecs
from umbel.tensors.codecs import INT4, Flat
from umbel.tensors.layout import Layout

PIECES_AT_ONCE = 32  # that a silo adds between two turns of its event loop; NumPy needs up to 0.1 s for them


def advance(layout: Layout, model: Flat, masters: Mapping[str, NDArray[Any]], difference: Flat) -> bool:
    """Moves the model's weights toward their ``masters``, and writes the ``difference``. Returns whether the weights
    are finite."""

    def advance_piece(piece: codecs.Piece) -> bool:
        values: NDArray[Any] = piece.region.of(model)[piece.values]
        with np.errstate(all="ignore"):
            if piece.is_encoded:
                return _advance_encoded(masters[piece.region.dtype][piece.values], values, difference[piece.bytes])
            # The new values are sent as they are. Buffers and integers have them already.
            if piece.region.trained:
                values[...] = masters[piece.region.dtype][piece.values]
            difference[piece.bytes] = values.view(np.uint8)
            return not piece.region.trained or bool(np.isfinite(values).all())

    return all(cores.each(advance_piece, list(codecs.pieces(INT4, layout))))


def apply(layout: Layout, model: Flat, difference: Flat) -> Iterator[None]:
    """Turns a model into the next version. It yields after every few pieces, so that an event loop can go on."""

    def apply_piece(piece: codecs.Piece) -> None:
        values: NDArray[Any] = piece.region.of(model)[piece.values]
        if piece.is_encoded:
            _add_decoded(difference[piece.bytes], values)
        else:
            values.view(np.uint8)[...] = difference[piece.bytes]

    pieces = list(codecs.pieces(INT4, layout))
    for start in range(0, len(pieces), PIECES_AT_ONCE):
        cores.each(apply_piece, pieces[start : start + PIECES_AT_ONCE])
        yield


def _advance_encoded(master: NDArray[Any], values: NDArray[Any], encoded: Flat) -> bool:
    """Returns whether the new ``values`` are finite."""
    # The compiled loop stops before a block that might not stay finite. NumPy does the rest, and checks it.
    done = loops.advance_weights(master, values, encoded)
    if done.values == len(values):
        return True
    master = master[done.values :]
    values = values[done.values :]
    encoded = encoded[done.bytes :]
    encoded[:] = codecs.encode_values(INT4, master - values.astype(master.dtype, copy=False))
    # The weights move only by what the silos will decode. The rest stays in the master, for the next difference.
    _add_decoded(encoded, values)
    return bool(np.isfinite(values).all())


def _add_decoded(encoded: Flat, values: NDArray[Any]) -> None:
    done = loops.add_difference(encoded, values)
    if done.values == len(values):
        return
    values = values[done.values :]
    encoded = encoded[done.bytes :]
    working_dtype = np.float64 if values.dtype == np.float64 else np.float32
    with np.errstate(all="ignore"):
        total: NDArray[Any] = values.astype(working_dtype, copy=False)
        total += codecs.decode_values(INT4, encoded, len(values))
        if total is not values:  # half precision was added in a float32 copy
            values[...] = total
