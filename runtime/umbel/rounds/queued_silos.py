"""Lets silos train in turn if their clusters' queues never line up, and lets idle silos pause.

This applies to synchronous jobs in which every round asks every silo, without secure aggregation.

- A round invites the queued silos if the others cannot make the quorum. It uses the example counts that they last
  declared, because the exact sum needs all weights in advance.
- The round is *held* for as long as the quorum needs a queued silo: it stays open, whatever its deadline. A silo that
  returns to such a round gets a full timeout, and the others keep their deadline.
- A paused silo is invited like a connected one. It is waited for until its task's deadline, and after that only if it
  is queued and the round is held.

Evaluations follow the same rules. The initial one, and any that may be the last, are also held for queued test silos.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from umbel.rounds.attempt import DONE, NO_MASKS, Attempt, MemberProgress
from umbel.rounds.evaluation_attempt import EvaluationAttempt
from umbel.rounds.state import Phase, State


def applies(state: State) -> bool:
    return state.membership.patient and not state.masked and state.asks_every_silo()


def list_queued(state: State) -> set[str]:
    """Returns the members that count as queued, in any kind of job."""
    membership = state.membership
    if not membership.queues:
        return set()
    return set(filter(membership.is_member, membership.queues.list_queued(membership.sessions, state.now)))


# ---- opening a round or an evaluation


def find_absent_invitees(state: State, *, needs_counts: bool = True) -> dict[str, int]:
    """Returns the paused and queued silos that count toward the next quorum, each with its number of examples.

    Args:
        needs_counts: Whether to leave out the silos that have not declared their examples to this server.
    """
    membership = state.membership
    if not membership.queues or not applies(state):
        return {}
    declared = membership.declared
    invitees = {silo: declared[silo] for silo in sorted(membership.queues.paused - membership.outside_quorum)}
    if _are_present_silos_enough(state, without=state.failed_silos):
        return invitees
    for silo in sorted(list_queued(state) - membership.outside_quorum):
        if silo in declared or not needs_counts:
            invitees[silo] = declared.get(silo, state.settings.min_examples)
    return invitees


def is_everybody_queued(state: State, *, ignoring: Collection[str] = ()) -> bool:
    """Whether no silo could begin a task now. Opening it anyway would only spend privacy budget."""
    membership = state.membership
    if not membership.queues or (membership.connected().keys() | membership.queues.paused).difference(ignoring):
        return False
    return applies(state) and bool(list_queued(state))


def list_failed(state: State, attempt: Attempt) -> frozenset[str]:
    """Returns the silos whose code has failed in an attempt, or that are connected and too late.

    The quorum cannot rely on them, so it may need a queued silo although enough silos are connected.
    """
    refused = (MemberProgress.DECLINED, MemberProgress.REJECTED)
    failed = {silo for silo, member in attempt.cohort.items() if member.progress in refused and member.reason != DONE}
    late = (silo for silo in attempt.training if state.now >= attempt.get_task(silo).deadline)
    return frozenset(failed.union(filter(state.membership.is_connected, late)))


def _are_present_silos_enough(state: State, *, without: Collection[str]) -> bool:
    """Whether the available and the paused silos would be a quorum for a new attempt."""
    membership = state.membership
    paused = {silo: membership.declared[silo] for silo in membership.queues.paused - membership.outside_quorum}
    examples = [count for silo, count in (membership.available() | paused).items() if silo not in without]
    return len(examples) >= state.settings.quorum and sum(examples) >= state.settings.min_examples


# ---- while one is open


def update_round(state: State, attempt: Attempt) -> None:
    """Ends the pauses that have missed the deadline, and decides whether the round is held."""
    if state.now >= attempt.deadline:
        state.membership.queues.paused.difference_update(attempt.training)
    attempt.is_held = _round_needs(state, attempt, list_queued(state))
    attempt.was_held |= attempt.is_held


def _round_needs(state: State, attempt: Attempt, queued: set[str]) -> bool:
    """Whether the attempt can make its quorum with these silos, but not without them."""
    membership = state.membership
    queued = (queued & attempt.training.keys()) - membership.outside_quorum
    if not queued or not applies(state):
        return False
    # A silo that has connected since the round opened cannot enter its sum, but can be in the next attempt.
    if _are_present_silos_enough(state, without=queued | list_failed(state, attempt)):
        return False
    in_time = (silo for silo in attempt.training if state.now < attempt.get_task(silo).deadline)
    present, returning = _split_by_presence(state, set(in_time) - queued)
    return not _completes(state, attempt, present) and _completes(state, attempt, present | returning | queued)


def _split_by_presence(state: State, silos: set[str]) -> tuple[set[str], set[str]]:
    """Returns the silos that are connected or can be woken, and those that may only have lost their connection."""
    membership = state.membership
    present = {silo for silo in silos if membership.is_connected(silo) or silo in membership.queues.paused}
    return present, set(filter(membership.may_return, silos - present))


def _completes(state: State, attempt: Attempt, silos: Iterable[str]) -> bool:
    """Whether answers of these silos would complete the quorum. A script that has ended has answered too."""
    ended = {silo for silo, member in attempt.cohort.items() if member.reason == DONE} if attempt.ended else set()
    answering = ended.union(silos) - state.membership.outside_quorum
    examples = attempt.accepted_examples + sum(attempt.cohort[silo].examples for silo in answering)
    return attempt.accepted + len(answering) >= attempt.quorum and examples >= state.settings.min_examples


def update_evaluation(state: State, evaluation: EvaluationAttempt) -> None:
    """Does for an evaluation what `update_round` does. It needs no weights, so it can still invite more silos."""
    membership = state.membership
    if state.now >= evaluation.deadline:
        membership.queues.paused -= evaluation.awaited
    queued = list_queued(state)
    if _find_needed_evaluators(state, evaluation, queued) - membership.outside_quorum:
        for silo in sorted(membership.available()):
            if not evaluation.has_invited(silo):
                evaluation.awaited.add(silo)
                evaluation.restart_timeout(silo, state.now)
                state.send_evaluation(silo, evaluation)
    needed = _find_needed_evaluators(state, evaluation, queued)
    evaluation.awaited |= needed
    evaluation.is_held = bool(needed)
    evaluation.was_held |= evaluation.is_held


def _find_needed_evaluators(state: State, evaluation: EvaluationAttempt, queued: set[str]) -> set[str]:
    """Returns those of the ``queued`` silos for which the evaluation is held."""
    membership = state.membership
    queued = {silo for silo in queued if silo in evaluation.awaited or not evaluation.has_invited(silo)}
    if not queued or not applies(state):
        return set()
    needed = queued & membership.test_silos if evaluation.awaits_test_silos else set()
    outside = membership.outside_quorum
    in_time = {silo for silo in evaluation.awaited if state.now < evaluation.deadline_of(silo)}
    present, returning = _split_by_presence(state, in_time - queued - outside)
    certain = len((evaluation.counted | evaluation.tested) - outside) + len(present)
    # Below the quorum there may still be metrics, so a silo that has declined does not end the wait by itself.
    possible = certain + len(returning) + len(queued - outside)
    lacks_examples = not present and evaluation.examples < state.settings.min_examples
    if (certain < state.settings.quorum or lacks_examples) and possible >= state.settings.least_quorum:
        needed |= queued - outside
    return needed


def welcome_back(state: State, silo: str) -> bool:
    """Gives a silo that is about to join the time for its open task. Returns whether it comes from a queue or a pause.

    It gets a full timeout if the round or the evaluation has been held, since the deadline may be long past.
    """
    membership = state.membership
    was_queued = membership.queues.is_queued(silo, state.now)
    if not was_queued and silo not in membership.queues.paused:
        return False
    queued = list_queued(state) | {silo} if was_queued else set()
    attempt = state.attempt
    evaluation = state.evaluation
    if state.phase is Phase.TRAINING and attempt is not None and silo in attempt.training:
        attempt.note_return(silo, membership.left_at.get(silo, state.now), state.now, from_queue=was_queued)
        attempt.was_held |= _round_needs(state, attempt, queued)
        if was_queued and attempt.was_held:
            attempt.restart_timeout(silo, state.settings, state.now)
    elif state.phase is Phase.EVALUATING and evaluation is not None and silo in evaluation.awaited:
        evaluation.was_held |= bool(_find_needed_evaluators(state, evaluation, queued))
        if was_queued and evaluation.was_held:
            evaluation.restart_timeout(silo, state.now)
    return True


def failed_by_queues(state: State, attempt: Attempt, *, deadline: bool) -> bool:
    """Whether an attempt has missed its quorum only because silos went back into a queue, in any kind of job.

    Args:
        deadline: Whether the deadline has passed, so that the other silos that still train are too late.
    """
    # Under secure aggregation, a silo also drops out of the sum if too many of its peers have.
    unmasked = {silo for silo, member in attempt.cohort.items() if member.reason == NO_MASKS}
    unanswered = attempt.training.keys() | unmasked
    late = {silo for silo in attempt.requeued if attempt.cohort[silo].progress is MemberProgress.LATE}
    requeued = unanswered & (list_queued(state) | attempt.requeued) | late
    coming = set() if deadline else set(filter(state.membership.is_connected, attempt.training))
    return bool(requeued) and _completes(state, attempt, requeued | unmasked | coming)


# ---- pausing


def may_pause(state: State, silo: str) -> bool:
    """Whether a connected silo has no work, and needs no session to become ready for its next task."""
    is_ready = state.membership.is_available(silo) and silo not in state.preflight.undebited
    return is_ready and applies(state) and not state.saved.outcome and silo not in list_awaited(state)


def list_awaited(state: State) -> Collection[str]:
    """Returns the silos whose results the open round or evaluation waits for."""
    step = state.open_step
    if step is None:
        return ()
    return step.training if isinstance(step, Attempt) else step.awaited


# ---- how long the job waits


def is_waiting(state: State) -> bool:
    """Whether the job cannot go on without a queued silo."""
    if state.saved.outcome or state.settings.suspended:
        return False
    if state.open_step is not None:
        return state.open_step.is_held
    membership = state.membership
    queued = list_queued(state) if state.phase is Phase.GATHERING else set()
    if not queued:
        return False
    present = (membership.available().keys() | membership.queues.paused) - membership.outside_quorum
    return len(present) < state.settings.quorum <= len((present | queued) - membership.outside_quorum)


def count_time(state: State, seconds: float) -> None:
    """Adds time that has passed to the waits for queues, and to the times that the CO2 estimate leaves out."""
    membership = state.membership
    waiting = is_waiting(state)
    if waiting and (state.saved.attempt or state.saved.committed):  # the wait before round 1 does not recur
        state.saved.pace.queue_seconds += seconds
    away = list_queued(state) | membership.queues.paused
    state.away_seconds += seconds * len(away) / max(1, membership.member_count())
    awaited = list_awaited(state)
    step = state.open_step
    if step is None:
        state.idle_seconds += seconds * waiting
    elif step.was_held or not membership.queues.paused.isdisjoint(awaited):
        state.idle_seconds += seconds * (1 - sum(map(membership.is_connected, awaited)) / max(1, step.invited))
