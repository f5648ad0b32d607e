"""Decides how many members get a task, in which order, and who stands by.

FedBuff keeps a constant number of members training, so in buffered mode a standby starts whenever a member is done.
The standbys are selected when the round opens, because the exact sum needs a bound of all weights by then.
"""

import math
import random

from umbel.rounds import extension
from umbel.rounds.attempt import Attempt
from umbel.rounds.members.selection import invitations
from umbel.rounds.state import State

CONCURRENCY_FACTOR = 2  # in buffered mode, so many times as many members train as a round needs


def select_cohort(state: State, goal: int, round: int, attempt: int) -> tuple[dict[str, int], dict[str, int]]:
    """Returns the members that get a task now, and the standbys, each with the number of its examples.

    In buffered mode with a goal of 10 and an over-selection of 2, 20 members train at a time. If 8 stragglers still do,
    12 start now, and 9 stand by to replace the first 9 that finish.
    """
    if state.required_cohort:
        candidates = state.membership.available()
        return {silo: examples for silo, examples in candidates.items() if silo in state.required_cohort}, {}
    settings = state.settings
    available, _ = state.membership.available_totals()
    busy = state.get_stragglers()
    if settings.over_selection is None:
        wanted = CONCURRENCY_FACTOR * goal if settings.buffered else goal
        concurrency = invitations(wanted, state.saved.returns.estimate, available)
    else:
        concurrency = min(math.ceil(goal * settings.over_selection), available)
    starting = max(0, concurrency - len(busy))
    # The next round replaces the last member. Without over-selection, nobody trains ahead for a later round.
    standbys = min(goal - 1, available - concurrency) if settings.buffered and concurrency > goal else 0
    selected = state.membership.select_cohort(
        starting + standbys, busy, by_examples=settings.by_examples, seed=settings.seed, round=round, attempt=attempt
    )
    if len(selected) + len(busy) <= goal:
        return selected, {}
    # Among equally fast members, those that are asked first count. That must not depend on their names.
    order = list(selected.items())
    random.Random(f"{settings.seed}/{round}/{attempt}/order").shuffle(order)
    return dict(order[:starting]), dict(order[starting:])


def replace_finished(state: State, attempt: Attempt) -> None:
    """Give one standby a task for each member that is done, unless the round is about to close."""
    if attempt.accepted >= attempt.goal or state.now >= extension.round_ends_at(state, attempt):
        return
    while attempt.standby and attempt.replaced < len(attempt.cohort) - len(attempt.training):
        silo, examples = attempt.standby.popitem()
        if state.membership.is_available(silo):
            attempt.start_standby(silo, examples, state.settings, state.now)
            extension.withhold(state, attempt, [silo])
            state.membership.note_invited([silo], training=True)
            state.send_training(silo, attempt)
