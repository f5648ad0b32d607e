"""Encodes a silo's update with 4 bits a value, and with error feedback (Karimireddy 2019, arXiv 1901.09847).

What the rounding has left out is the residual. It is part of the silo's state, so it counts only if the update does,
and is added to the next update. It is at most a fourteenth of its group's largest value, so bfloat16 is exact enough.

The work is done in pieces, so a silo needs memory only for the residual and the encoded update: 2.5 bytes a weight.
"""

from dataclasses import replace
from itertools import accumulate
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.common import cores
from umbel.core.silo_state import RESIDUAL
from umbel.core.task_batch import Bytes, JoinedJob, TaskBatch, TrainedBatch, row
from umbel.core.topk_error_feedback import GRADIENTS, WEIGHTS, largest_sent
from umbel.fused import loops
from umbel.tensors import codecs
from umbel.tensors.difference import Difference
from umbel.tensors.layout import Layout


class Int4Updates:
    """The encoder of one job's updates.

    A real silo passes ``reply``, the memory into which its encoded update goes. A simulation passes None.
    """

    def __init__(self, job: JoinedJob, reply: Bytes | None) -> None:
        self._job = job
        self._reply = reply
        self._trained_regions = {region.dtype: region for region in job.model.regions if region.trained}

        pieces = list(codecs.pieces(codecs.INT4, job.query.up))
        self._encoded_pieces = [piece for piece in pieces if piece.is_encoded]
        self._exact_pieces = [piece for piece in pieces if not piece.is_encoded]
        counts = (piece.values.stop - piece.values.start for piece in self._encoded_pieces)
        self._residual_starts = [0, *accumulate(counts)]

        # Buffers, and tensors of a dtype that the codec does not take, travel with all their bits.
        encoded_dtypes = {piece.region.dtype for piece in self._encoded_pieces}
        exact_tensors = [
            (tensor.name, tensor.dtype, tensor.shape, tensor.buffer)
            for tensor in job.query.up.tensors
            if tensor.buffer or tensor.dtype not in encoded_dtypes
        ]
        self._exact_layout = Layout.build(exact_tensors) if exact_tensors else None
        self._exact_difference = Difference(job.model, self._exact_layout) if self._exact_layout else None

    def encode(self, batch: TaskBatch, trained: TrainedBatch) -> TrainedBatch:
        """Returns the results with an encoded reply in place of each model, and with the new residuals."""
        shape = (len(batch.silos), self._job.reply_bytes)
        replies = np.empty(shape, np.uint8) if self._reply is None else self._reply[np.newaxis]
        for index, reply in enumerate(replies):
            result = trained.models[index]
            received = row(batch.model, index)
            is_gradient = trained.gradients[index]
            residual_name = RESIDUAL + (GRADIENTS if is_gradient else WEIGHTS)
            residual = self._writable_residual(trained.states[index].get(residual_name))

            self._write_encoded(result, received, is_gradient, residual, reply)
            self._write_exact(result, received, is_gradient, batch.buffer_values, reply)
            trained.states[index] = {**trained.states[index], residual_name: residual}
        return replace(trained, models=trained.models[:0], replies=replies)

    def _writable_residual(self, stored: NDArray[Any] | None) -> NDArray[Any]:
        if stored is None:
            return np.zeros(self._job.query.size, "bfloat16")
        if self._reply is not None and stored.flags.writeable:
            return stored  # a real silo has just read it from disk, where the old one remains
        return stored.copy()

    def _write_encoded(
        self, result: Bytes, received: Bytes, is_gradient: bool, residual: NDArray[Any], reply: Bytes
    ) -> None:
        """Encodes the update plus the residual into ``reply``, and leaves the rounding error in ``residual``."""
        limit = largest_sent(self._job.max_abs)

        def encode_piece(index: int) -> None:
            piece = self._encoded_pieces[index]
            region = self._trained_regions[piece.region.dtype]
            after = region.of(result)[piece.values]
            before = region.of(received)[piece.values]
            errors = residual[self._residual_starts[index] : self._residual_starts[index + 1]]
            encoded = reply[piece.bytes]
            # The compiled loop encodes as much as it can, which may be nothing. NumPy gives the same bits for the rest.
            done = loops.BlockResult() if is_gradient else loops.encode_update(after, before, errors, limit, encoded)
            if done.values < len(after):
                rest = slice(done.values, None)
                _encode(after[rest], None if is_gradient else before[rest], errors[rest], limit, encoded[done.bytes :])

        cores.each(encode_piece, range(len(self._encoded_pieces)))

    def _write_exact(
        self, result: Bytes, received: Bytes, is_gradient: bool, buffer_values: bool, reply: Bytes
    ) -> None:
        """Writes the tensors that are not encoded."""
        if self._exact_layout is None or self._exact_difference is None:
            return
        exact = self._exact_layout.rows(1)
        self._exact_difference.rows(result[np.newaxis], received, [is_gradient], exact, buffer_values=buffer_values)
        start = 0
        for piece in self._exact_pieces:
            end = start + len(reply[piece.bytes])
            reply[piece.bytes] = exact[0, start:end]
            start = end


def _encode(
    result: NDArray[Any], received: NDArray[Any] | None, residual: NDArray[Any], limit: float, encoded: Bytes
) -> None:
    """Encodes some values of one dtype, and updates their residual. Without ``received``, the result is a gradient."""
    working_dtype = np.float64 if result.dtype == np.float64 else np.float32
    with np.errstate(all="ignore"):  # the server refuses what is not finite
        update: NDArray[Any] = result.astype(working_dtype)
        if received is None:
            update = -update
        else:
            update -= received.astype(working_dtype, copy=False)
        corrected: NDArray[Any] = residual.astype(working_dtype)
        corrected += update

        sent = corrected
        if not -limit <= corrected.min() <= corrected.max() <= limit:
            bound = np.maximum(limit, np.abs(update))  # only the update itself may pass the job's limit
            sent = np.clip(corrected, -bound, bound)
        encoded[:] = codecs.encode_values(codecs.INT4, sent)

        # The new residual is what the server will not see. That includes its rounding to the model's dtype.
        decoded = codecs.decode_values(codecs.INT4, encoded, len(update))
        corrected -= decoded.astype(result.dtype, copy=False).astype(working_dtype, copy=False)
        residual[:] = corrected
