"""The actions that the round engine returns. Its caller carries them out in their order, and does nothing else.

Durations are in seconds and begin at the ``now`` of the call that returned the action.
"""

from collections.abc import Mapping
from typing import Literal

from umbel.common.values import value
from umbel.status.warnings import JobWarning

Comparison = Literal["Same", "Wider", "Other"]


@value
class OpenRound:
    """The action to begin an attempt with an empty sum.

    Attributes:
        cohort: The number of examples of each invited member. These numbers remain the attempt's weights even if a silo
            later declares another number. In buffered mode the cohort includes the standbys, which get their `SendTask`
            later in the attempt, or never. So do queued and paused silos.
        planned_steps: The mean number of steps that earlier updates planned, or 0 if there were none. FedNova's cap
            uses this number.
    """

    round: int
    attempt: int
    cohort: Mapping[str, int]
    planned_steps: float


@value
class SendTask:
    """The action to ask a member to train on model version ``round`` − 1, or to evaluate model version ``round``.

    Attributes:
        exact: Send the model without ``compression.model``. The model may become a result of the job, and the metrics
            have to match its file. The next round trains on the same bytes, which saves a second download.
        ending: Instead of training, the member's script has to run to its end.
    """

    silo: str
    session: int
    round: int
    attempt: int
    evaluation: bool
    seconds_left: float
    grace_seconds: float
    exact: bool = False
    ending: bool = False


@value
class SendWrapUp:
    """The action to tell a member that the time is almost up, so that it sends what it has."""

    silo: str
    session: int
    round: int
    attempt: int
    seconds_left: float


@value
class SendCancel:
    """The action to tell a member that the result of its task is no longer wanted.

    Attributes:
        repeats: The round will be retried with the same model, so the member should continue its work.
    """

    silo: str
    session: int
    round: int
    attempt: int
    evaluation: bool
    repeats: bool = False


@value
class SendExtension:
    """The action to tell a member that its task has a later deadline, because the timeout was raised."""

    silo: str
    session: int
    round: int
    attempt: int
    evaluation: bool
    seconds_left: float
    grace_seconds: float


@value
class EndSession:
    """The action to end a member's session.

    Attributes:
        reason: A name of the protocol's RefusalReason: NOT_A_MEMBER, REPLACED, COME_BACK or PAUSED.
        retry_after: The seconds after which the member should reconnect, or 0 for any time.
        rests: Whether that time includes ``pool.restSeconds``.
        is_spent: Whether a resting device has used up its ``maxParticipations``.
    """

    silo: str
    session: int
    reason: str
    retry_after: float = 0.0
    rests: bool = False
    is_spent: bool = False


@value
class Fold:
    """The action to add the update that has just arrived to the sum.

    Attributes:
        examples: The number that the silo had declared when the attempt began.
        rescale: The factor for the trained components: 1.0 except for partial and stale updates. See
            `umbel.rounds.attempt.scale_of_update`.
        away_seconds: For how much of the attempt the silo was queued or paused.
    """

    silo: str
    round: int
    attempt: int
    examples: int
    rescale: float
    away_seconds: float = 0.0


@value
class Reject:
    """The action to drop the update or evaluation that has just arrived, and answer the silo.

    Attributes:
        code: ROUND_CLOSED, REJECTED, or ACCEPTED for a duplicate of a result that was already counted.
        reason: A name of the protocol's RejectReason, or empty.
    """

    silo: str
    code: str
    reason: str


@value
class CountEvaluation:
    """The action to add the metrics that have just arrived to those of the evaluation."""

    silo: str
    round: int


@value
class Unmask:
    """The action to remove the masks from the sum of the ``survivors``. Under secure aggregation this comes before
    `Commit` and `CloseEvaluation`. Answer with `Unmasked`, `UnmaskFailed` or `EvaluationUnmasked`.
    """

    round: int
    attempt: int
    evaluation: bool
    survivors: frozenset[str]


@value
class Commit:
    """The action to compute the model of version ``round`` from the sum and save it. Answer with `Committed` or
    `CommitFailed`.
    """

    round: int
    attempt: int
    outcomes: RoundOutcomes


@value
class Abandon:
    """The action to discard the sum of an attempt and keep the model.

    `OpenRound` for the next attempt may follow in the same list of actions.

    Attributes:
        reason: One of `umbel.rounds.reasons`.
        counted: Whether the attempt counts towards maxConsecutiveAbandoned. An attempt does not count if it was
            interrupted by a suspension, a lowered total or the end of the job, or if its silos were only not eligible
            or went back into a queue.
    """

    round: int
    attempt: int
    reason: str
    counted: bool
    outcomes: RoundOutcomes


@value
class OpenEvaluation:
    """The action to begin to collect the metrics of the model of version ``round``, which the members in ``cohort``
    evaluate.
    """

    round: int
    attempt: int
    cohort: frozenset[str]


@value
class CloseEvaluation:
    """The action to compute the metrics that may be released, and answer with `Evaluated`.

    Attributes:
        silos: How many silos have evaluated.
        missing: How many silos should have evaluated and did not, for any reason.
        comparison: How these silos relate to the silos on which the best model was measured.
            `umbel.core.best.describe_if_best` reads it.
    """

    round: int
    silos: int = 0
    missing: int = 0
    comparison: Comparison = "Same"
    is_initial: bool = False  # the evaluation of spec.evaluation.initial
    only_tests: bool = False  # the training silos' results of this model are released already


@value
class Release:
    """The action to save the state, and then publish everything that is known of the round in one step.

    `OpenRound` for the next round may follow in the same list. Round 0 is the initial model, of which only the
    evaluation is published. A round may be released a second time if a lowered total made it the last one: again, only
    its evaluation is new.
    """

    round: int


@value
class Finish:
    """The action to end the job.

    Attributes:
        outcome: Complete or Failed.
        reason: A constant of `umbel.rounds.reasons`.
        warnings: The codes of the `umbel.status.warnings` that the message includes.
    """

    outcome: str
    reason: str
    message: str
    warnings: tuple[str, ...] = ()

    def with_warning(self, warning: JobWarning, lead: str = "; ") -> Finish:
        """Returns a copy whose message ends with ``lead`` and the warning's text."""
        return Finish(self.outcome, self.reason, self.message + lead + warning.text, (*self.warnings, warning.code))


@value
class SaveState:
    """The action to write ``Engine.snapshot()`` to disk, because it has changed or a minute has passed.

    It never comes while `Commit` waits for its answer, nor together with `Release` or `Finish`, which save the state
    anyway.
    """


@value
class RoundOutcomes:
    """The counts of what the invited members did in one attempt.

    Attributes:
        queued: How many of the ``lost`` members have clients that went back into a queue.
        absent: How many silos were not invited, although every round is meant to include every silo.
    """

    invited: int
    full: int
    partial: int
    declined: int
    rejected: Mapping[str, int]
    timed_out: int
    lost: int
    queued: int = 0
    absent: int = 0


Action = (
    OpenRound
    | SendTask
    | SendWrapUp
    | SendCancel
    | SendExtension
    | EndSession
    | Fold
    | Reject
    | CountEvaluation
    | Unmask
    | Commit
    | Abandon
    | OpenEvaluation
    | CloseEvaluation
    | Release
    | Finish
    | SaveState
)
