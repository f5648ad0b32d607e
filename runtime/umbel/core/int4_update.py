"""Encodes a silo's update with 4 bits a value, and with error feedback (Karimireddy 2019, arXiv 1901.09847).

What the rounding has left out is the residual. It is part of the silo's state, so it counts only if the update does,
and is added to the next update. It is at most a fourteenth of its group's largest value, so bfloat16 is exact enough.

The work is done in pieces, so a silo needs memory only for the residual and the encoded update: 2.5 bytes a weight.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.core.residual import GRADIENTS, WEIGHTS, largest_sent
from umbel.core.silo_state import RESIDUAL
from umbel.core.task_batch import Bytes, JoinedJob, TaskBatch, TrainedBatch, row
from umbel.tensors import codecs
from umbel.tensors.difference import Difference
from umbel.tensors.layout import Layout


class Int4Updates:
    """The encoder of one job's updates. ``reply``: a real silo's memory for the result. Its state was just read from
    disk, so its residual is changed in place."""

    def __init__(self, job: JoinedJob, reply: Bytes | None) -> None:
        self._job, self._reply, up = job, reply, job.query.up
        self._pieces = list(codecs.pieces(codecs.INT4, up))
        self._of_model = {region.dtype: region for region in job.model.regions if region.trained}
        coded = {piece.region.dtype for piece in self._pieces if piece.is_encoded}
        exact = [(t.name, t.dtype, t.shape, t.buffer) for t in up.tensors if t.buffer or t.dtype not in coded]
        self._exact = Layout.build(exact) if exact else None
        self._exact_difference = Difference(job.model, self._exact) if self._exact else None

    def encode(self, batch: TaskBatch, trained: TrainedBatch) -> TrainedBatch:
        """Returns the results with an encoded reply in place of each model, and with the new residuals."""
        shape = len(batch.silos), self._job.reply_bytes
        replies = np.empty(shape, np.uint8) if self._reply is None else self._reply[np.newaxis]
        for place, reply in enumerate(replies):
            local, model, gradients = trained.models[place], row(batch.model, place), trained.gradients[place]
            name = RESIDUAL + (GRADIENTS if gradients else WEIGHTS)
            residual = trained.states[place].get(name)
            if residual is None:
                residual = np.zeros(self._job.query.size, "bfloat16")
            elif self._reply is None or not residual.flags.writeable:
                residual = residual.copy()
            self._write_weights(local, None if gradients else model, residual, reply)
            self._write_rest(local, model, gradients, batch.buffer_values, reply)
            trained.states[place] = {**trained.states[place], name: residual}
        return replace(trained, models=trained.models[:0], replies=replies)

    def _write_weights(self, local: Bytes, model: Bytes | None, residual: NDArray[Any], reply: Bytes) -> None:
        """``model``: None if ``local`` is a gradient."""
        limit, done = largest_sent(self._job.max_abs), 0
        for piece in (piece for piece in self._pieces if piece.is_encoded):
            region = self._of_model[piece.region.dtype]
            wide = np.float64 if region.dtype == "float64" else np.float32
            with np.errstate(all="ignore"):  # the server refuses what is not finite
                update: NDArray[Any] = region.of(local)[piece.values].astype(wide)
                update = -update if model is None else update - region.of(model)[piece.values].astype(wide)
                kept, done = residual[done : done + len(update)], done + len(update)
                total = update + kept.astype(wide)
                bound = np.maximum(limit, np.abs(update))  # only the update itself may pass the job's limit
                reply[piece.bytes] = codecs.encode_values(codecs.INT4, np.clip(total, -bound, bound))
                arrives = codecs.decode_values(codecs.INT4, reply[piece.bytes], len(total)).astype(region.dtype)
                kept[...] = total - arrives.astype(wide)

    def _write_rest(self, local: Bytes, model: Bytes, gradients: bool, buffer_values: bool, reply: Bytes) -> None:
        """Writes the tensors that are not encoded."""
        if self._exact is None or self._exact_difference is None:
            return
        rest, done = self._exact.rows(1), 0
        self._exact_difference.rows(local[np.newaxis], model, [gradients], rest, buffer_values=buffer_values)
        for into in (reply[piece.bytes] for piece in self._pieces if not piece.is_encoded):
            into[...], done = rest[0, done : done + len(into)], done + len(into)
