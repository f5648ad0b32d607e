"""Turns a silo's results into what may leave it under secure aggregation."""

import math
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial

from umbel.aggregation.blur import Blur
from umbel.aggregation.fixed_point import Words
from umbel.aggregation.gains import compute_gains
from umbel.aggregation.release import Reducer
from umbel.algorithms.qfedavg import TRAINING_LOSS
from umbel.common.contracts.subgroup_levels import with_missing
from umbel.core.task_batch import JoinedJob
from umbel.secure_aggregation import server_parameters
from umbel.secure_aggregation.identity import Objection
from umbel.secure_aggregation.masking_silo import MaskingSilo, OpenSum, PendingMetrics, token_of
from umbel.secure_aggregation.unmasking_journal import encode_steps
from umbel.secure_aggregation.update_words import Frames, UnfitUpdate, UpdateWords, layout_digest
from umbel.wire import umbel_pb2 as pb
from umbel.wire.closing_updates import read_closing, write_closing
from umbel.wire.evaluations import metrics_of

MASKED = "masked"  # the codec in the header of a masked update

# The only fields that are copied into what the server gets, besides those of `ClosingUpdate.under_masks`.
PLAIN_EVALUATION_FIELDS = ("job_uid", "round", "attempt", "epoch", "columns")
PLAIN_UPDATE_FIELDS = (*PLAIN_EVALUATION_FIELDS, "receipt", "resumed", "lost_rounds")


def mask_update(
    silo: MaskingSilo,
    open_sum: OpenSum,
    task: pb.Task,
    header: pb.UpdateHeader,
    *,
    job: JoinedJob,
    model_digest: bytes,
    declared_examples: Collection[int],
    stopped: bool,
    reply_bound: float,
    frames: Frames,
) -> tuple[pb.UpdateHeader, Callable[[], Iterator[Words]]]:
    """Masks an update, and keeps its metrics for their own sum.

    Args:
        declared_examples: The numbers of examples that this silo has declared recently.
        stopped: Whether the training was told to end early.
        reply_bound: The bound that this silo's algorithm has computed.

    Returns:
        A header without training steps and metrics, and a function that yields the masked update.

    Raises:
        Objection: The update must not enter this sum.
    """
    context = open_sum.context
    query = job.query
    # The task went to this silo alone, while all silos have signed the context. With other settings for one silo, a
    # server could make its update stand out of the sum.
    task_settings = (dict(task.strategy_parameters), task.rounds, layout_digest(job.algorithm, query))
    if task_settings != (dict(context.parameters), context.rounds, context.layout):
        raise Objection("this silo received different settings or layouts than all silos signed")
    server_parameters.check_algorithm(silo.terms, context, job, reply_bound)
    if context.cohort[silo.silo] not in declared_examples:
        raise Objection("the server assigned this silo a weight that the silo did not declare")
    # Half precision has so few values that the server could search for those that give the weighted sum.
    if query.down.half_precision and silo.terms.weighting != "Uniform":
        raise Objection("a sum of half-precision updates with unequal weights could reveal individual updates")
    words = UpdateWords(silo.terms, query, context, silo=silo.silo, header=header, frames=frames)
    open_sum.settings_digest = server_parameters.digest_settings(silo.terms, context, task)
    open_sum.training_steps = encode_steps(done=header.steps_done, planned=header.steps_planned, stopped=stopped)
    blocks = silo.mask(open_sum, model_digest, words.blocks, words.long_numbers)
    metrics = dict(header.scalars)
    if task.training_loss:
        metrics.pop(TRAINING_LOSS, None)  # it was measured for the strategy, and is no metric of the job
    _store_metrics(
        silo,
        pb.SumContext.TRAINING_METRICS,
        task,
        model_digest=model_digest,
        examples=context.cohort[silo.silo],
        metrics=metrics,
    )
    fields = {name: getattr(header, name) for name in PLAIN_UPDATE_FIELDS}
    if closing := read_closing(header):
        fields |= write_closing(closing.under_masks())
    return pb.UpdateHeader(**fields, length=8 * words.length, codec=MASKED), blocks


def mask_evaluation(
    silo: MaskingSilo, task: pb.Task, report: pb.Evaluation, model_digest: bytes, blur: Blur
) -> pb.Evaluation:
    """Returns a report that says only that this silo has evaluated, and on which columns. Raises Objection."""
    if report.num_examples > silo.terms.max_examples:
        raise UnfitUpdate("BAD_EXAMPLES")
    metrics = metrics_of(report, silo.terms.metrics)
    _store_metrics(
        silo,
        pb.SumContext.EVALUATION_METRICS,
        task,
        model_digest=model_digest,
        examples=report.num_examples,
        metrics=metrics,
    )
    if silo.terms.comparison is not None:
        draw_factor = partial(blur.draw_factor, task.round, silo.silo)
        directions = silo.terms.comparison.directions
        gains = compute_gains(metrics, report.baselines, silo.terms.ranges, directions, draw_factor)
        silo.pending_metrics[pb.SumContext.EVALUATION_METRICS].reducer.gains = gains
    fields = {name: getattr(report, name) for name in PLAIN_EVALUATION_FIELDS}
    return pb.Evaluation(**fields, num_examples=1)  # the real number is in the sum of metrics


def _store_metrics(
    silo: MaskingSilo, kind: int, task: pb.Task, model_digest: bytes, examples: int, metrics: Mapping[str, float]
) -> None:
    """Keeps the metrics until the server begins their sum."""
    terms = silo.terms
    # The silo clips its values, since the server cannot. Noisy values are clipped only after they are pooled.
    ranges = dict.fromkeys(terms.sent_metrics, (-math.inf, math.inf)) if terms.noise else terms.ranges
    reducer = Reducer(ranges, subgroups=with_missing(terms.subgroups))
    reducer.add(examples, metrics)
    silo.pending_metrics[kind] = PendingMetrics(token_of(task), model_digest, reducer)
