"""Ends a job whose silos run a script.

A script may still fail after its loop. So before such a job is Complete, one more attempt tells all scripts, also
those of test silos, to run to their ends. Nothing is trained in it. It is left out if all have ended by themselves.
"""

from __future__ import annotations

from umbel.rounds import actions as do
from umbel.rounds import reasons
from umbel.rounds.attempt import Attempt
from umbel.rounds.saved_state import TOO_FEW
from umbel.rounds.state import State


def once_ended(state: State, end: do.Finish | None) -> do.Finish | None:
    """Returns ``end``, or None if it has to wait for the scripts."""
    if end is None or end.outcome != "Complete" or not state.terms.has_script:
        return end
    state.saved.ending, state.unsaved = (end.reason, end.message), True
    return None


def end_after(state: State, attempt: Attempt) -> do.Finish | None:
    """Returns how the job ends after an attempt that lacked the scripts which have ended; None if it still waits."""
    saved, ended, silos = state.saved, attempt.ended, len(attempt.cohort)
    if saved.ending:
        return do.Finish("Complete", *saved.ending)
    if ended == silos:
        message = f"the scripts have ended after {saved.committed} rounds"
    else:
        message = f"{ended} of {silos} scripts have ended after {saved.committed} rounds, and the others are {TOO_FEW}"
    reason = reasons.SCRIPTS_ENDED if ended == silos and not saved.some_ended else reasons.SOME_SCRIPTS_ENDED
    end = do.Finish("Complete" if saved.committed else "Failed", reason, message)
    return end if ended == silos and not state.membership.test_silos else once_ended(state, end)
