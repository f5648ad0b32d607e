"""Validates the server's training parameters against the terms that a silo has approved.

All silos sign the `SumContext`, which only proves that they got the same values. A `Task` is not even signed. So a silo
derives from its terms whatever it can, and its journal pins the rest once a round has been unmasked.

docs/security.md says what a modified server can still choose.
"""

import hashlib
import json
import math
from collections.abc import Mapping

from umbel import algorithms
from umbel.aggregation.strategy import Strategy, StrategyError
from umbel.algorithms.algorithm import Algorithm
from umbel.algorithms.qfedavg import FLOOR, TRAINING_LOSS
from umbel.core.task_batch import JoinedJob
from umbel.privacy.terms import JobTerms
from umbel.secure_aggregation.identity import Objection
from umbel.secure_aggregation.update_words import MAX_PLANNED_STEPS
from umbel.tensors import codecs
from umbel.wire import umbel_pb2 as pb

MODEL_CODECS = ("", codecs.BFLOAT16, codecs.INT8, codecs.INT8_TENSORS)


def check_task(terms: JobTerms, task: pb.Task) -> None:
    """Checks that a task follows the approved terms. Call this before the model is fetched.

    Raises:
        Objection: The task violates the terms.
    """
    if task.phase not in (pb.TRAIN, pb.EVALUATE):
        raise Objection("the task is neither a training nor an evaluation")
    if task.strategy != terms.strategy:
        raise Objection("the task has a different strategy than this silo approved")
    strategy = _create_built_in(terms)
    _check_parameters(terms, strategy, task.strategy_parameters)
    if strategy is not None and task.training_loss != (TRAINING_LOSS in strategy.scalars):
        raise Objection(f"the task's training_loss does not match the strategy {terms.strategy}")
    # The silos sign the digest of a whole download. A difference would change the model after it was hashed.
    if task.HasField("model_difference") or task.model_codec not in MODEL_CODECS:
        raise Objection("the task's model is a difference, or has a codec that secure aggregation does not allow")


def check_update_context(terms: JobTerms, context: pb.SumContext) -> None:
    """Checks that the numbers by which a silo scales and rounds its update follow the approved terms.

    Raises:
        Objection: A number violates the terms.
    """
    strategy = _create_built_in(terms)
    _check_parameters(terms, strategy, context.parameters)
    if not 0 <= context.planned_steps <= MAX_PLANNED_STEPS:
        raise Objection(f"the server's planned_steps is {context.planned_steps:g}, which is not a number of steps")
    if strategy is None:
        return
    # The only such state is q-FedAvg's reference loss, by which a silo divides its own.
    state_names = set(strategy.state()) if strategy.summed else set()
    if set(context.state) != state_names or not all(FLOOR <= value < math.inf for value in context.state.values()):
        raise Objection(f"the server's state is not valid for the strategy {terms.strategy}")
    _check_reply_bound(context, strategy.reply_bound(terms.max_abs) if isinstance(strategy, Algorithm) else 0.0)


def check_algorithm(terms: JobTerms, context: pb.SumContext, job: JoinedJob, reply_bound: float) -> None:
    """Checks that the client-side logic that made an update is the logic that all silos have agreed on.

    Args:
        terms: The approved terms.
        context: The sum that the update enters.
        job: The settings of the server's Welcome.
        reply_bound: The algorithm's own bound, from the user's process. Only that process imports a custom class.

    Raises:
        Objection: The algorithm, its parameters or its bound differ.
    """
    if isinstance(_create_built_in(terms), Algorithm) and job.algorithm != terms.strategy:
        raise Objection(f"the server omitted the client-side logic of {terms.strategy}")
    if job.algorithm and dict(job.parameters) != dict(context.parameters):
        raise Objection("this silo's algorithm has different parameters than all silos signed")
    if job.replies:
        _check_reply_bound(context, reply_bound)


def digest_settings(terms: JobTerms, context: pb.SumContext, task: pb.Task) -> int:
    """Returns a digest, for the journal, of the settings that the terms leave open and an honest server keeps."""
    class_defaults = {name: value for name, value in context.parameters.items() if name not in terms.parameters}
    text = json.dumps([context.layout.hex(), class_defaults, task.training_loss, task.model_codec], sort_keys=True)
    return int.from_bytes(hashlib.sha256(text.encode()).digest(), "big")


def _create_built_in(terms: JobTerms) -> Strategy | None:
    """Returns the approved strategy, or None for a custom class."""
    if terms.strategy not in algorithms.BUILT_IN:
        return None
    try:
        return algorithms.create(terms.strategy, terms.parameters, terms.weighting)
    except StrategyError as error:
        raise Objection(f"the approved strategy is invalid: {error}") from None


def _check_parameters(terms: JobTerms, built_in: Strategy | None, parameters: Mapping[str, float]) -> None:
    received = dict(parameters).items()
    # A parameter that the terms do not list must have its default.
    has_unapproved = built_in is not None and not received <= built_in.parameters.items()
    if has_unapproved or not terms.parameters.items() <= received:
        raise Objection("the server sent different strategy parameters than this silo approved")


def _check_reply_bound(context: pb.SumContext, expected: float) -> None:
    """Keeps the server from choosing the rounding grid, or from finding a silo's largest value by its refusals."""
    if context.reply_bound != expected:
        raise Objection(f"the server's reply_bound is {context.reply_bound}, and the approved job has {expected}")
