"""Decides how many members get a task, in which order, and who stands by.

FedBuff keeps a constant number of members training, so in buffered mode a standby starts whenever a member is done.
The standbys are selected when the round opens, because the exact sum needs a bound of all weights by then.
"""

from __future__ import annotations

import math
import random

from umbel.rounds.attempt import Attempt
from umbel.rounds.members.selection import invitations
from umbel.rounds.state import State

BUFFERED_SHARE = 2  # in buffered mode, so many times as many members train as a round needs


def select_cohort(state: State, goal: int, round: int, attempt: int) -> tuple[dict[str, int], dict[str, int]]:
    """Returns the members that get a task now, and the standbys, each with the number of its examples."""
    if state.bound:
        return {silo: examples for silo, examples in state.membership.available().items() if silo in state.bound}, {}
    terms = state.terms
    (available, _) = state.membership.available_totals()
    busy = state.going_on()
    if terms.over_selection is None:
        wanted = BUFFERED_SHARE * goal if terms.buffered else goal
        count = invitations(wanted, state.saved.returns.estimate, available)
    else:
        count = min(math.ceil(goal * terms.over_selection), available)
    starting = max(0, count - len(busy))
    # The next round replaces the last member. Without over-selection, nobody trains ahead for a later round.
    spare = min(goal - 1, available - count) if terms.buffered and count > goal else 0
    selected = state.membership.select_cohort(
        starting + spare, busy, by_examples=terms.by_examples, seed=terms.seed, round=round, attempt=attempt
    )
    if len(selected) + len(busy) <= goal:
        return selected, {}
    # Among equally fast members, those that are asked first count. That must not depend on their names.
    order = list(selected.items())
    random.Random(f"{terms.seed}/{round}/{attempt}/order").shuffle(order)
    return dict(order[:starting]), dict(order[starting:])


def replace_finished(state: State, attempt: Attempt) -> None:
    """Give one standby a task for each member that is done, unless the round is about to close."""
    if attempt.accepted >= attempt.goal or state.now >= attempt.deadline:
        return
    while attempt.standby and attempt.replaced < len(attempt.cohort) - len(attempt.training):
        silo, examples = attempt.standby.popitem()
        if state.membership.is_available(silo):
            attempt.call_up(silo, examples, state.terms, state.now)
            state.send_training(silo, attempt)
