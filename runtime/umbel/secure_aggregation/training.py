"""Turns a silo's results into what may leave it under secure aggregation, after checking that the task was approved."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping

from umbel.aggregation.fixed_point import Words
from umbel.aggregation.release import Reducer
from umbel.algorithms.qfedavg import TRAINING_LOSS
from umbel.core.task_batch import JoinedJob
from umbel.secure_aggregation.identity import Objection
from umbel.secure_aggregation.silo import MaskingSilo, OpenSum, PendingMetrics, token_of
from umbel.secure_aggregation.update_words import Frames, UnfitUpdate, UpdateWords, has_buffers, layout_digest
from umbel.wire import umbel_pb2 as pb
from umbel.wire.evaluations import metrics_of

MASKED = "masked"  # the codec in the header of a masked update


def masked_update(
    silo: MaskingSilo,
    held: OpenSum,
    task: pb.Task,
    header: pb.UpdateHeader,
    *,
    job: JoinedJob,
    model: bytes,
    examples: Collection[int],
    stopped: bool,
    frames: Frames,
) -> tuple[pb.UpdateHeader, Callable[[], Iterator[Words]]]:
    """Returns a header that says nothing of the training, and the words. ``model``: its SHA-256. ``examples``: the
    numbers that this silo has declared. ``stopped``: the training was told to end early. Raises Objection."""
    context = held.context
    query = job.query
    _check(silo, task)
    told = (dict(task.strategy_parameters), task.rounds, layout_digest(job.algorithm, query))
    if told != (dict(context.parameters), context.rounds, context.layout):
        raise Objection("this silo got other settings or layouts than those that all silos have signed")
    if job.algorithm and dict(job.parameters) != dict(context.parameters):
        raise Objection("this silo's algorithm has other parameters than those that all silos have signed")
    if context.cohort[silo.silo] not in examples:
        raise Objection("the server gives this silo a weight that it has not declared")
    if query.down.half_precision and silo.terms.weighting != "Uniform":
        raise Objection("a sum of half-precision updates with unequal weights could reveal the single updates")
    if held.sum is not None and not held.sum.has_carries and has_buffers(query):
        raise Objection("in the encoding of Umbel 0.2, a sum of buffers shows each silo's; update server and silos")
    words = UpdateWords(silo.terms, query, context, silo.silo, header, frames)
    held.steps = [header.steps_done, header.steps_planned]
    if stopped and not header.steps_done:  # nothing says how far it came, so no later training counts as the same
        held.steps.append(1)
    blocks = silo.mask(held, model, words.blocks, words.long_numbers)
    metrics = {
        name: number for name, number in header.scalars.items() if not (name == TRAINING_LOSS and task.training_loss)
    }
    _keep(silo, pb.SumContext.TRAINING_METRICS, task, model, context.cohort[silo.silo], metrics)
    kept = ("job_uid", "round", "attempt", "epoch", "receipt", "resumed", "closing", "lost_rounds", "columns")
    named = {name: getattr(header, name) for name in kept}
    return pb.UpdateHeader(**named, length=8 * words.length, codec=MASKED), blocks


def masked_evaluation(silo: MaskingSilo, task: pb.Task, report: pb.Evaluation, model: bytes) -> pb.Evaluation:
    """Returns a report that says only that this silo has evaluated, and on which columns. Raises Objection."""
    _check(silo, task)
    if report.num_examples > silo.terms.max_examples:
        raise UnfitUpdate("BAD_EXAMPLES")
    _keep(
        silo, pb.SumContext.EVALUATION_METRICS, task, model, report.num_examples, metrics_of(report, silo.terms.metrics)
    )
    named = {name: getattr(report, name) for name in ("job_uid", "round", "attempt", "epoch", "columns")}
    return pb.Evaluation(**named, num_examples=1)


def _check(silo: MaskingSilo, task: pb.Task) -> None:
    terms = silo.terms
    if task.strategy != terms.strategy or not terms.parameters.items() <= dict(task.strategy_parameters).items():
        raise Objection("the task has another strategy, or other parameters, than this silo has approved")


def _keep(silo: MaskingSilo, kind: int, task: pb.Task, model: bytes, examples: int, of: Mapping[str, float]) -> None:
    terms = silo.terms
    own = Reducer(dict.fromkeys(terms.sent_metrics, (-math.inf, math.inf)) if terms.noise else terms.ranges)
    own.add(examples, of)
    silo.measured[kind] = PendingMetrics(token_of(task), model, own)
