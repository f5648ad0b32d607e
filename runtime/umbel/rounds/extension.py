"""Extends a round or an evaluation beyond the default timeout, for as long as a connected silo is still working.

A task's deadline includes the whole extension from the start. So no client cuts its training short, or gives up,
because a message about more time has not reached it. Only the server knows when the timeout itself is over:

- A silo that is absent then is not waited for any longer, unless it has only just lost its connection.
- A silo that leaves during the extension is waited for as usual, and at most one timeout.
- A silo whose client keeps restarting loses the extension of its open task.
- A silo that has used up an extension gets tasks without one; see `Overruns`.
"""

import bisect
import math
from collections.abc import Collection, Iterable
from operator import attrgetter

from umbel.rounds.attempt import Attempt, TrainingTask
from umbel.rounds.evaluation_attempt import EvaluationAttempt
from umbel.rounds.members.membership import GONE_AFTER
from umbel.rounds.state import State

Step = Attempt | EvaluationAttempt


def due_at(state: State, step: Step, silo: str) -> float:
    """Returns the time from which an awaited silo is too late."""
    deadline = step.deadline_of(silo)
    timeout_at = step.timeout_at_of(silo)
    membership = state.membership
    if timeout_at == deadline or silo in step.crashing:
        return timeout_at
    if membership.is_connected(silo):
        return deadline
    left_at = membership.left_at.get(silo, -math.inf)
    wait = GONE_AFTER
    if membership.may_return(silo):
        wait = membership.timeout if left_at >= timeout_at else max(GONE_AFTER, membership.patience)
    return min(deadline, max(timeout_at, left_at + wait))


def round_ends_at(state: State, attempt: Attempt) -> float:
    """Returns when the attempt ends at the latest, unless it is held or a silo connects."""
    if attempt.was_held:  # a silo that has come back from a queue has a later deadline than the attempt
        return max([attempt.timeout_at, *(due_at(state, attempt, silo) for silo in attempt.training)])
    ends_at = attempt.timeout_at
    # Members mostly answer in order, and iterating a dict forwards passes all its deleted slots.
    for silo in reversed(attempt.training):
        if ends_at >= attempt.deadline:
            break
        ends_at = max(ends_at, due_at(state, attempt, silo))
    return min(ends_at, attempt.deadline)


def evaluation_ends_at(state: State, evaluation: EvaluationAttempt) -> float:
    """Returns when the evaluation ends if no more metrics arrive, unless it is held."""
    ends_at = -math.inf
    for silo in evaluation.awaited:
        ends_at = max(ends_at, due_at(state, evaluation, silo))
        if ends_at >= evaluation.deadline and not evaluation.extra_seconds:
            break
    all_gone_at = state.membership.all_gone_at(evaluation.awaited)
    return ends_at if all_gone_at is None else min(ends_at, all_gone_at)


def is_extended(state: State, now: float) -> bool:
    """Whether the open round or evaluation goes on although the timeout of every awaited silo is over."""
    step = state.open_step
    if step is None or not step.extension or now < step.timeout_at:
        return False
    connected = [silo for silo in step.list_awaited() if state.membership.is_connected(silo)]
    silos = connected or step.list_awaited()
    return all(now >= step.timeout_at_of(silo) for silo in silos) and any(
        now < due_at(state, step, silo) for silo in silos
    )


# ---- silos that have used up an extension


def withhold(state: State, step: Step, silos: Collection[str]) -> set[str]:
    """Takes the extension from the new tasks of those ``silos`` that get none, and returns them."""
    is_evaluation = isinstance(step, EvaluationAttempt)
    unextended = {silo for silo in state.membership.overruns.list_unextended(evaluation=is_evaluation) if silo in silos}
    for silo in sorted(unextended):
        if isinstance(step, EvaluationAttempt):
            step.unextended.add(silo)
        elif (task := step.get_task(silo)).extension:
            wrap_up_at = task.wrap_up_at - task.extension
            timeout = task.timeout - task.extension
            step.own_tasks[silo] = TrainingTask(task.round, task.number, task.timeout_at, wrap_up_at, timeout=timeout)
            bisect.insort(step.other_tasks, step.own_tasks[silo], key=attrgetter("deadline"))
    return unextended


def send_first_tasks(state: State, attempt: Attempt, silos: Collection[str]) -> None:
    """Sends the tasks of an attempt that opens now."""
    unextended = withhold(state, attempt, silos)
    state.send_first_tasks([silo for silo in silos if silo not in unextended], attempt)
    for silo in sorted(unextended):
        state.send_training(silo, attempt)


def restart_timeout(state: State, step: Step, silo: str) -> None:
    """Gives an awaited silo as much time from now as a new task has."""
    if isinstance(step, Attempt):
        step.restart_timeout(silo, state.settings, state.now)
    else:
        step.restart_timeout(silo, state.now)
    withhold(state, step, [silo])


def note_overruns(state: State, step: Step, silos: Iterable[str]) -> None:
    """Notes which of the awaited ``silos`` have worked until the end of their extension."""
    if not step.extension:
        return
    for silo in silos:
        if step.timeout_at_of(silo) < step.deadline_of(silo) <= min(state.now, due_at(state, step, silo)):
            state.membership.overruns.note_miss(silo, evaluation=isinstance(step, EvaluationAttempt))
