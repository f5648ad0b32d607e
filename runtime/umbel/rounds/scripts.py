"""Ends a job whose silos run a script.

A script may still fail after its loop. So before such a job is Complete, one more attempt tells all scripts, to
run to their ends. Nothing is trained in it, but it may become the closing round. It is left out if all have ended by
themselves. A quorum of finished scripts is enough. Test silos end last, since they may have to evaluate that round.

A script may send its weights once more after its loop. Such a closing update is never averaged with an ordinary one,
as from a silo that lags. An attempt with both is repeated with one kind. No round follows a closing one.

A script's best weights are an earlier global model, and its closing update names that model's round. A silo that has
missed the best round names another one, and a silo that has lost the weights says so. Neither is averaged with the best
weights, since nobody would have validated the result. If no quorum ends with the same model, the job fails.

Weights that a script passes to `exchange` itself may be meant to differ between the silos, so they are always
averaged. Their update names its round too, but only for the record: if all name the same, the job's model has that
round's metrics.
"""

from collections import Counter

from umbel.common.contracts import job_states
from umbel.common.contracts.closing_round import LOST_BEST
from umbel.common.contracts.failure_codes import BEST_MODELS_DIFFER
from umbel.common.contracts.script_length import expected_total
from umbel.rounds import actions as do
from umbel.rounds import reasons
from umbel.rounds.attempt import DONE, NOT_ELIGIBLE, Attempt, MemberProgress
from umbel.rounds.events import UpdateArrived
from umbel.rounds.saved_state import SavedState
from umbel.rounds.state import State
from umbel.status.warnings import BEST_LOST, CLOSED_WITHOUT, NOT_CLOSED, TOO_FEW, UNFINISHED

NO_NEW_ROUND = "; the loop of a job with spec.continueFrom also has the earlier job's epochs, so raise their number"
CORRECT_AND_RESUME = "correct the script, and resume a local run with `umbel run --resume DIR`"


def separate_closing(state: State, attempt: Attempt) -> bool:
    """Returns whether the attempt has several kinds of updates. If so, the next one takes only the most frequent."""
    if not (state.settings.has_script and attempt.closing):
        return False
    if attempt.closing < attempt.accepted:
        state.takes_closing = 2 * attempt.closing >= attempt.accepted
        return True
    votes = Counter(filter(None, attempt.best_rounds))
    if len(votes) > 1:
        state.takes_best_round = max(sorted(votes), key=votes.__getitem__)  # in a tie, the earliest
    return len(votes) > 1


def find_restored_round(state: State, attempt: Attempt) -> int:
    """Returns the earlier round whose model the commit of this attempt brings back; 0 if there is none."""
    if not (state.settings.has_script and len(attempt.restored_rounds) == 1):
        return 0
    spec = state.job.spec
    # The server's noise or a lossy encoding makes another model of the same weights.
    update_encodings = {state.job.over(scheme).spec.compression.updates for scheme in spec.server.ports}
    noise = state.settings.noise
    is_exact = (noise is None or noise.in_silos) and {*update_encodings, spec.compression.model} == {"None"}
    (named,) = attempt.restored_rounds
    return named if is_exact and named < attempt.round else 0


def excludes_update(state: State, event: UpdateArrived) -> bool:
    """Whether an update comes after the closing round, or is of the wrong kind. Its script then counts as ended."""
    is_closing = event.closing is not None
    state.saved.closing_asked |= is_closing
    if state.saved.is_closed or state.takes_closing not in (None, is_closing):
        return True
    best_round = event.closing.best_round if event.closing else 0
    has_other_best = best_round != 0 and state.takes_best_round not in (0, best_round)
    if not (has_other_best or best_round == LOST_BEST):
        return False
    state.without_best.add(event.silo)
    state.saved.without_best = max(state.saved.without_best, len(state.without_best))
    return True


def warn_of_closing(end: do.Finish, saved: SavedState) -> do.Finish:
    """Adds a warning to the end of a Complete job if its closing round has not gone as asked."""
    if saved.without_best:
        silos = "1 silo" if saved.without_best == 1 else f"{saved.without_best} silos"
        return end.with_warning(CLOSED_WITHOUT if saved.is_closed else BEST_LOST, f"; {silos} ")
    return end.with_warning(NOT_CLOSED) if saved.closing_asked and not saved.is_closed else end


def find_shown_total(state: State) -> int | None:
    """Returns the number of rounds that a status shows, which limits nothing. None if it is unknown."""
    saved = state.saved
    if saved.is_closed:
        return saved.committed
    return expected_total(state.settings.total, saved.script_rounds, saved.committed)


def have_failed_after_loop(attempt: Attempt) -> bool:
    """Whether an attempt was no training at all, and has only found that the code after the scripts' loops fails."""
    has_failed = any(member.reason == reasons.FAILED_AFTER_LOOP for member in attempt.cohort.values())
    return has_failed and attempt.accepted == attempt.closing


def only_repeats_ending(state: State, attempt: Attempt) -> bool:
    """Whether a failed attempt was no round, as after a kill of a script at its end, and gets another try."""
    is_last_try = state.saved.abandoned + 1 >= state.settings.max_consecutive_abandoned
    return (attempt.is_ending or state.saved.is_closed) and not is_last_try


def describe_failure_after_loop(saved: SavedState) -> str:
    return (
        f"the training finished after {saved.committed} rounds, and the model is saved, but the script then failed "
        f"after its loop, {saved.abandoned} times in a row"
    )


def defer_completion(state: State, end: do.Finish | None) -> do.Finish | None:
    """Saves a Complete for the time when the scripts have ended, and returns None. Other ends are returned as is."""
    if end is None or end.outcome != job_states.COMPLETE or not state.settings.has_script:
        return end
    state.saved.ending = (end.reason, end.message)
    state.saved.end_warnings = end.warnings
    state.takes_closing = None  # scripts that lag now leave their loops too
    state.unsaved = True
    return None


def ends_test_silos(state: State) -> bool:
    """Whether the next attempt lets the scripts of test silos end, because no closing round can follow."""
    return bool(state.saved.ending) and (state.trainers_ended or state.saved.is_closed or state.job.spec.only_evaluates)


def have_ended(state: State, attempt: Attempt) -> bool:
    """Whether an attempt without a commit shows that the training is over, so that repeating it is of no use."""
    if not (attempt.ended or attempt.is_ending):
        return False
    if attempt.is_ending and state.job.spec.only_evaluates:  # the results stand, whatever a script does after them
        return True
    counted = [member for silo, member in attempt.cohort.items() if silo not in state.membership.outside_quorum]
    ended = sum(member.reason == DONE for member in counted)
    is_last_try = state.saved.abandoned + 1 >= state.settings.max_consecutive_abandoned
    if ended >= attempt.quorum and (attempt.is_ending or is_last_try):
        return True
    answered = attempt.ended + attempt.accepted
    if attempt.is_ending:
        # An absent or ineligible silo does not hold up the end. A script that has failed gets another try.
        declined = {member.reason for member in counted if member.progress is MemberProgress.DECLINED}
        return answered > 0 and declined <= {DONE, NOT_ELIGIBLE}
    # Another attempt cannot reach the quorum if all have answered, or if too few scripts are still running.
    others_are_too_few = len(counted) - ended < attempt.quorum
    return answered == len(counted) or (others_are_too_few and answered >= attempt.quorum)


def _lacks_common_model(state: State, attempt: Attempt) -> bool:
    """Whether the closing round has not come about, although no quorum of scripts has ended with the last model."""
    is_asked = bool(attempt.closing or state.without_best) and not state.saved.is_closed
    return is_asked and attempt.ended - len(state.without_best) < attempt.quorum


def decide_end(state: State, attempt: Attempt) -> do.Finish | None:
    """Returns how the job ends after an attempt for which `have_ended` holds; None if it still waits."""
    saved = state.saved
    silos = len(attempt.cohort)
    all_ended = attempt.ended == silos
    if (saved.ending or all_ended) and _lacks_common_model(state, attempt):
        return do.Finish(job_states.FAILED, BEST_MODELS_DIFFER.name, BEST_MODELS_DIFFER.message)
    has_ended_test_silos = ends_test_silos(state) or not state.membership.test_silos
    state.trainers_ended = bool(saved.ending) or all_ended
    if saved.ending:
        if not has_ended_test_silos:
            return None
        reason, message = saved.ending
        end = do.Finish(job_states.COMPLETE, reason, message, saved.end_warnings)
        unfinished = silos - attempt.ended - attempt.accepted
        if unfinished and UNFINISHED.code not in end.warnings:
            return end.with_warning(UNFINISHED, f"; {unfinished} of {silos} scripts ")
        return end
    reason = reasons.SCRIPTS_ENDED if all_ended and not saved.some_ended else reasons.SOME_SCRIPTS_ENDED
    if all_ended or saved.without_best:  # `warn_of_closing` then explains why the others were too few
        end = do.Finish(job_states.COMPLETE, reason, f"the scripts have ended after {saved.committed} rounds")
    else:
        message = f"{attempt.ended} of {silos} scripts have ended after {saved.committed} rounds, and the others"
        end = do.Finish(job_states.COMPLETE, reason, message)
        end = end.with_warning(TOO_FEW, " are ") if attempt.accepted else end.with_warning(UNFINISHED, " ")
    if saved.committed == saved.inherited:  # this job has trained nothing
        return do.Finish(job_states.FAILED, reason, end.message + (NO_NEW_ROUND if saved.inherited else ""))
    # Scripts that still run, as those of test silos do, first get the attempt in which they run to their ends.
    return end if all_ended and not state.membership.test_silos else defer_completion(state, end)
