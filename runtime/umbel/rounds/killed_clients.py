"""Lets a silo whose client was killed start its training again within the open attempt.

A connected silo keeps its update for another attempt, but one that has paused or gone back into its queue would have to
queue and train again. `umbel.rounds.members.queues` has the wait for a killed client that has to queue itself.
"""

from umbel.rounds import extension, queued_silos
from umbel.rounds.attempt import Attempt
from umbel.rounds.state import State


def restart_training(state: State, attempt: Attempt, silo: str) -> bool:
    """Gives a silo a full timeout if absent silos would otherwise lose their work. Returns whether it has done so."""
    membership = state.membership
    if silo not in attempt.training or membership.is_failing(silo) or not queued_silos.applies(state):
        return False
    if all(map(membership.is_connected, attempt.survivors())):
        return False
    others = filter(membership.is_connected, attempt.training.keys() - {silo})
    if queued_silos.completes_quorum(state, attempt, others):
        return False
    attempt.was_held = True
    extension.restart_timeout(state, attempt, silo)
    return True


def repeat_task(state: State, attempt: Attempt, silo: str) -> bool:
    """Does the same for a silo that has declined because the process of its code was killed, and asks it again."""
    if not restart_training(state, attempt, silo):
        return False
    state.membership.note_restart(silo)
    # Without the cancellation, the client would answer the same task with the same decline.
    state.send_cancel(silo, attempt.round, attempt.number, evaluation=False)
    state.send_training(silo, attempt)
    return True
