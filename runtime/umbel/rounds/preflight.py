"""Holds round 1 back while silos run their preflight, and ends the job if one of them has failed it.

The job ends only when the other preflights have ended too, so that its author learns of all failures at once.
"""

from umbel.common.contracts import job_states
from umbel.rounds import actions as do
from umbel.rounds import reasons
from umbel.rounds.state import State

LEDGER_SECONDS = 300.0  # a silo that has not debited by then begins no task until it has


def is_due(state: State) -> bool:
    """Whether the job has a preflight and has not begun. No single device of a pool may fail a job."""
    spec = state.job.spec
    saved = state.saved
    begun = saved.attempt or saved.committed or saved.outcome or state.evaluation is not None
    return spec.preflight and spec.pool is None and not begun


def _list_failures(state: State) -> list[str]:
    return [reason for silo, reason in state.preflight.failed.items() if state.membership.is_member(silo)]


def describe_wait(state: State) -> str:
    """Returns what round 1 waits for; empty if the preflight does not hold it back."""
    if not is_due(state):
        return ""
    running = sum(map(state.membership.is_member, state.preflight.running))
    if running:
        return f"{running} of {state.membership.member_count()} members are testing the job's code"
    return "other members are starting" if _list_failures(state) and state.awaits_starters() else ""


def delays_round_1(state: State) -> bool:
    """Whether round 1 waits for a preflight or for ledgers, which takes minutes at most."""
    return state.awaits_ledgers or bool(describe_wait(state))


def awaits_ledgers(state: State) -> bool:
    """Whether a silo has put off the debit of its privacy budget, which a failed preflight would have wasted. The
    first such answer starts the wait."""
    if not is_due(state) or not any(map(state.membership.is_member, state.preflight.undebited)):
        return False
    state.ledgers_asked = state.now if state.ledgers_asked is None else state.ledgers_asked
    return state.now < state.ledgers_asked + LEDGER_SECONDS


def find_failure(state: State) -> do.Finish | None:
    """Returns the job's end if a preflight has failed, and all others are over."""
    # Once budgets are being debited, a silo that fails late is like one that fails in a round.
    if not is_due(state) or state.ledgers_asked is not None or describe_wait(state):
        return None
    failed = _list_failures(state)
    if not failed:
        return None
    where = f"{len(failed)} of {state.membership.member_count()} silos ({', '.join(sorted(set(failed)))})"
    return do.Finish(
        job_states.FAILED, reasons.PREFLIGHT_FAILED, f"the job's code cannot run in {where}; nothing was trained"
    )
