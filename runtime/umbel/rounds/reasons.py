"""The reasons that the round engine gives. Status, conditions and reports use the same words.

A reason that the hub shows has its row in `umbel.status.job_reasons`. A new one needs no second name here.
"""

from typing import Final

from umbel.status import job_reasons

# Why a job is Complete.
ALL_ROUNDS_COMMITTED: Final = job_reasons.ALL_ROUNDS_COMMITTED
STOP_CONDITION_MET: Final = job_reasons.STOP_CONDITION_MET
SCRIPTS_ENDED: Final = job_reasons.SCRIPTS_ENDED
SOME_SCRIPTS_ENDED: Final = job_reasons.SOME_SCRIPTS_ENDED  # not all in the same round
BUDGET_SPENT: Final = job_reasons.BUDGET_SPENT  # Failed, if no round was committed
PROGRAM_COMPLETE: Final = job_reasons.PROGRAM_COMPLETE

# Why a job is Failed. The event `CannotContinue` has its own reason.
TOO_MANY_ABANDONED: Final = job_reasons.TOO_MANY_ABANDONED
DIVERGED: Final = job_reasons.DIVERGED
STRATEGY_FAILED: Final = job_reasons.STRATEGY_FAILED
DEADLINE_EXCEEDED: Final = job_reasons.DEADLINE_EXCEEDED
PREFLIGHT_FAILED: Final = job_reasons.PREFLIGHT_FAILED
COLUMNS_DIFFER: Final = job_reasons.COLUMNS_DIFFER
NOTHING_EVALUATED: Final = job_reasons.NOTHING_EVALUATED  # in a job without rounds, or with evaluation.initial
PROGRAM_FAILED: Final = job_reasons.PROGRAM_FAILED
PREPARATION_FAILED: Final = job_reasons.PREPARATION_FAILED
SILO_REFUSED: Final = job_reasons.SILO_REFUSED

# Why an attempt was abandoned, with the model unchanged.
QUORUM_NOT_REACHED: Final = "QuorumNotReached"  # at the deadline
QUORUM_LOST: Final = "QuorumLost"  # before it, because too few members are left
FAILED_AFTER_LOOP: Final = "FailedAfterLoop"  # scripts have failed after their training; also why one has declined
TOO_FEW_EXAMPLES: Final = "TooFewExamples"
SUSPENDED: Final = "Suspended"
JOB_ENDED: Final = "JobEnded"
TOTAL_LOWERED: Final = "TotalLowered"
NOT_FINITE: Final = "NotFinite"
CHECKPOINT_FAILED: Final = "CheckpointFailed"
UNMASKING_FAILED: Final = "UnmaskingFailed"  # too few survivors helped to remove the masks
BAD_SUM: Final = "BadSum"  # a share or a masked update was wrong
COHORT_BOUND: Final = "CohortBound"  # an earlier sum over this model was unmasked; only its survivors may repeat it

# What the engine is doing, or why no round is open.
WAITING_FOR_MEMBER_LIST: Final = "WaitingForMemberList"
WAITING_FOR_MEMBERS: Final = "WaitingForMembers"  # during gatherSeconds
QUORUM_NOT_CONNECTED: Final = "QuorumNotConnected"  # after gatherSeconds
QUORUM_NOT_ELIGIBLE: Final = "QuorumNotEligible"  # enough are connected, but some are not eligible
DEVICES_RESTING: Final = job_reasons.WAITING_FOR_RESTING_DEVICES  # a pool has its quorum again when these return
PREPARING: Final = "Preparing"
PREFLIGHT: Final = "Preflight"
WAITING_FOR_LEDGERS: Final = "WaitingForLedgers"  # the hub then lets the agents debit the job
ROUND_OPEN: Final = "RoundOpen"
WAITING_FOR_QUEUED_SILOS: Final = job_reasons.WAITING_FOR_QUEUED_SILOS  # also while a round or an evaluation is open
WAITING_FOR_ABSENT_SILOS: Final = "WaitingForAbsentSilos"  # also while a round or an evaluation is open
EXTENDED: Final = "Extended"  # the open round or evaluation, beyond the default timeout
WAITING_FOR_SURVIVORS: Final = "WaitingForSurvivors"
UNMASKING: Final = "Unmasking"
COMMITTING: Final = "Committing"
EVALUATING: Final = "Evaluating"
RELEASING: Final = "Releasing"
PROGRAM_RUNNING: Final = "ProgramRunning"


def small_test_silo(silo: str, min_examples: int) -> str:
    return (
        f"the test silo {silo} has fewer held-out examples than spec.privacy.minExamples ({min_examples}); give it "
        "more, or remove it from the job"
    )
