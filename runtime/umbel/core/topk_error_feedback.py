"""Error feedback for TopK: what the codec has left out of an update is the residual, and goes into the next one.

A silo starts its next training from the global model plus its residual. For SGD that is the usual error feedback
(Karimireddy 2019, arXiv 1901.09847), with gradients at the point that the silo would have reached. A solver that
converges locally finds the missing part again by itself, and would count it twice if it started from the global model.
The residual of gradients is only added to the next gradient.

The values that are sent are the largest by magnitude × rounds since they were last sent. By magnitude alone,
such solvers would for ever send the components on which the silos disagree, and never the others.
"""

import math

import numpy as np

from umbel.aggregation.query import Floats, put_vector, vector_of
from umbel.core.silo_state import RESIDUAL, with_part
from umbel.core.task_batch import Bytes, JoinedJob, TaskBatch, TrainedBatch, copies
from umbel.tensors import codecs

WEIGHTS = "weights"
GRADIENTS = "gradients"
AGE = "age"


def starting_points(job: JoinedJob, batch: TaskBatch) -> Bytes:
    """Returns the global model plus its residual for each client."""
    starts = copies(batch.model, len(batch.silos), job.model)
    for start, state in zip(starts, batch.states, strict=False):
        if RESIDUAL + WEIGHTS in state:
            put_vector(job.model, start, vector_of(job.model, start) + state[RESIDUAL + WEIGHTS])
    return starts


def sparsify(job: JoinedJob, updates: Bytes, trained: TrainedBatch) -> None:
    """Replaces each update, in place, by the top k of update + residual. The rest goes into the client's state.

    With k = 1, a total of (5, 2) and ages of (1, 3), the priorities are (5, 6). So (0, 2) is sent, the new residual is
    (5, 0), and the ages in the next round are (2, 1).
    """
    up = job.query.up
    limit = largest_sent(job.max_abs)
    for index, update in enumerate(updates):
        kind = GRADIENTS if trained.gradients[index] else WEIGHTS
        total = vector_of(up, update)
        if job.max_abs and not np.abs(total).max(initial=0) <= job.max_abs:
            continue  # the server refuses it, as it would without the codec
        state = trained.states[index]
        total += state.get(RESIDUAL + kind, 0.0)
        age = 1 + state.get(RESIDUAL + AGE, 0.0)
        # The codec keeps the largest magnitudes. So a pass over the priorities selects, and a second one rounds.
        chosen = _encode_and_decode(job, total * age) != 0
        sent = _encode_and_decode(job, np.where(chosen, np.clip(total, -limit, limit), 0.0))
        put_vector(up, update, sent)
        feedback = {kind: total - sent, AGE: np.where(chosen, 0.0, age)}
        trained.states[index] = with_part(
            state, RESIDUAL, {key: vector.astype(job.query.dtype) for key, vector in feedback.items()}
        )


def _encode_and_decode(job: JoinedJob, vector: Floats) -> Floats:
    up = job.query.up
    update = job.query.up.empty()
    put_vector(up, update, vector)
    codecs.as_sent(job.codec, up, update)
    return vector_of(up, update)


def largest_sent(max_abs: float) -> float:
    """Returns the largest bfloat16 within the job's limit. What a residual adds beyond it is sent later."""
    # A bfloat16 has 8 significant bits, so the mantissa is rounded down to a multiple of 1/256.
    mantissa, exponent = math.frexp(max_abs)
    return math.ldexp(math.floor(mantissa * 256), exponent - 8) if max_abs else math.inf
