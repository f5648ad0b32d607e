"""Draws the conclusions from an evaluation, each with regard to the silos that it was measured on."""

from __future__ import annotations

import math

from umbel.manifest.fields.rounds import LOSS
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons
from umbel.rounds.comparison import SiloSet
from umbel.rounds.evaluation import EvaluationAttempt
from umbel.rounds.initial_evaluation import InitialEvaluation
from umbel.rounds.state import State

CONFIRMATIONS = 3  # evaluations in a row at the target, after which silos that never evaluate are not waited for


def closing(state: State, evaluation: EvaluationAttempt) -> do.CloseEvaluation:
    keep = state.job.spec.model.keep
    counted = len(evaluation.counted)
    missing = max(0, state.membership.expected_evaluators() - counted)
    comparison = _compare(state, evaluation, keep.metric)[1] if keep else "Same"
    return do.CloseEvaluation(evaluation.round, counted, missing, comparison, evaluation.is_initial)


def conclude(state: State, evaluation: EvaluationAttempt, event: ev.Evaluated) -> do.Finish | None:
    """Take in the released metrics. Returns how the job ends because of them; None if it goes on."""
    if evaluation.is_initial:
        return _conclude_initial(state, evaluation, event)
    initial = state.saved.initial
    if initial is not None:
        initial.compare(state.job, event, _compare(state, evaluation, initial.metric)[0].digest)
    only_evaluates = not state.terms.total and not state.saved.committed  # a total of 0 also ends a training
    if only_evaluates and not evaluation.counted and not evaluation.tested:
        fault = f"the job only evaluates, but none of {evaluation.invited} silos has evaluated the model"
        remedy = "check their held-out data, the client's `evaluate` and spec.evaluation.timeoutSeconds"
        return do.Finish("Failed", reasons.NOTHING_EVALUATED, f"{fault}; {remedy}")
    spec = state.job.spec
    stopping = state.saved.stopping
    watched = spec.rounds.stop_when.metric or LOSS
    for metric in {watched, spec.model.keep.metric if spec.model.keep else watched} & event.metrics.keys():
        silos, comparison = _compare(state, evaluation, metric)
        if comparison != "Other":
            state.saved.references[metric] = silos
    silos, comparison = _compare(state, evaluation, watched)
    stopping.turn_to(silos.digest)
    if LOSS in event.metrics or LOSS in event.infinite:
        stopping.note_loss(event.round, event.metrics.get(LOSS, math.inf), event.loss_noise)
    stopping.observe(state.job, event.metrics, event.infinite)
    if stopping.diverged:
        return do.Finish("Failed", reasons.DIVERGED, stopping.divergence)
    met = stopping.met(state.job, event.metrics)
    if watched in event.metrics and spec.rounds.stop_when.plateau is None and not state.membership.sampled:
        state.at_target = state.at_target | evaluation.reporters(watched) if met else set()
        steady = met and comparison == "Same" and not state.going_on()
        stopping.confirmed = stopping.confirmed + 1 if steady else 0
        if len(state.at_target) < state.membership.expected_evaluators() and stopping.confirmed < CONFIRMATIONS:
            return None
    return do.Finish("Complete", reasons.STOP_CONDITION_MET, met) if met else None


def _conclude_initial(state: State, evaluation: EvaluationAttempt, event: ev.Evaluated) -> do.Finish | None:
    """Fails the job if no silo's code can evaluate before it has trained. A sample of devices cannot fail a job."""
    unable = len(evaluation.unable - evaluation.test_silos)
    if state.job.spec.pool is None and 0 < unable == state.membership.expected_evaluators():
        state.saved.evaluated = -1  # nothing was released, so a resumed job tries again
        needs = "a script needs `attach` and a validation" if state.terms.has_script else "see their logs"
        fault = f"none of {unable} silos can evaluate the initial model ({needs})"
        message = f"spec.evaluation.initial: {fault}; correct the code, or leave this field out"
        return do.Finish("Failed", reasons.NOTHING_EVALUATED, message)
    initial = InitialEvaluation.of(state.job, event)
    initial.silos = _compare(state, evaluation, initial.metric)[0].digest
    state.saved.initial = initial
    return None


def _compare(state: State, evaluation: EvaluationAttempt, metric: str) -> tuple[SiloSet, do.Comparison]:
    if state.membership.sampled:  # every random sample estimates the same quantity
        return SiloSet(), "Same"
    reference = state.saved.references.get(metric, SiloSet())
    members = state.membership.expected_evaluators()
    if metric not in evaluation.unnamed:
        silos = SiloSet.of(evaluation.reporters(metric))
        return silos, silos.against(reference, members)
    silos = SiloSet.some_of(evaluation.counted, evaluation.unnamed[metric])
    # Once all members have evaluated, no other set can be larger, so one of the same size is a new reference too.
    return silos, silos.against(reference, reference.size if len(evaluation.counted) >= members else members)
