"""Compares the names of the columns that the silos give the model, in a job that declares no features.

A model knows its inputs only by position, so averaging models with different column orders is wrong. Nothing is
reordered here: a conflict fails the job. A device must not be able to fail a pool's job, so in a pool only the device's
result is refused.

A silo's code can turn row values into column names, as `get_dummies` does. So the names stay in memory, and appear in
no message, until ``minCohort`` silos have sent the same names. Then they are stored with the model. Under secure
aggregation or differential privacy no name leaves a silo, which sends `ranks` instead.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from umbel.common.contracts.protocol_features import COLUMNS
from umbel.job import FederatedJob
from umbel.rounds import actions as do
from umbel.rounds import events as ev
from umbel.rounds import reasons
from umbel.rounds.engine import Engine
from umbel.sdk.data_names import ranks

HandleEvent = Callable[[ev.Event], None]  # the coordinator's `handle`

INITIAL: Final = "initialColumns"  # in the saved state: those of the file that the job has started from
RANKS: Final = "columnRanks"  # in the saved state: in place of `COLUMNS`, under masks or noise
CONFLICT: Final = (
    "a column of the DataFrames has a different position in one silo than in another, in the held-out data, or in "
    "the initial model; list the columns in spec.data.features, which puts them in order"
)


class Columns:
    """The column names that the silos have sent.

    Args:
        saved: The saved state, whose `COLUMNS` entry has the agreed names, or no names if the silos' names differed.

    Attributes:
        wanted: Whether the job compares names.
    """

    def __init__(self, job: FederatedJob, saved: Mapping[str, Any]) -> None:
        spec = job.spec
        self.wanted = spec.data is None or not spec.data.features
        self._min_cohort = spec.privacy.min_cohort
        self._in_pool = spec.pool is not None
        self._key = RANKS if spec.privacy.secure_aggregation or spec.privacy.differential_privacy else COLUMNS
        self._saved = {key: list(saved[key]) for key in (INITIAL, COLUMNS, RANKS) if key in saved}
        self._majority: tuple[str, ...] = ()  # in a pool: the names of the majority, if there is one
        self._majority_lead = 0
        self._reset()

    def check_update(self, event: ev.UpdateArrived, engine: Engine, handle: HandleEvent) -> do.Reject | None:
        """Returns the refusal of a device's update in another order. Only names of an awaited update are recorded."""
        is_awaited = engine.check_upload(event.silo, event.epoch, event.round, event.attempt) is None
        if not is_awaited or self.take(event.silo, event.columns):
            return None
        return self._report_conflict(ev.UpdateSpoiled(event.silo, event.round, event.attempt, "OTHER_COLUMNS"), handle)

    def check_evaluation(self, event: ev.EvaluationArrived, engine: Engine, handle: HandleEvent) -> do.Reject | None:
        """Does for an evaluation what `check_update` does for an update."""
        if not engine.awaits_evaluation(event.silo) or self.take(event.silo, event.columns):
            return None
        return self._report_conflict(
            ev.Declined(event.silo, event.round, event.attempt, evaluation=True, reason="OTHER_COLUMNS"), handle
        )

    def _report_conflict(self, dropout: ev.UpdateSpoiled | ev.Declined, handle: HandleEvent) -> do.Reject | None:
        if self._in_pool:
            handle(dropout)
            return do.Reject(dropout.silo, "REJECTED", dropout.reason)
        # This ends the job, so the engine itself refuses the silo's result.
        handle(ev.CannotContinue(reasons.COLUMNS_DIFFER, CONFLICT))
        return None

    def _reset(self) -> None:
        """Forgets all names but the saved ones."""
        self._reference = tuple(self._saved.get(self._key, ()))  # the agreed names, or else the first that arrive
        self._positions: dict[str, int] = {}
        for names in self._saved.values():
            self._positions |= _index_by_name(self._as_sent(names))
        self._silos: set[str] = set()

    def _as_sent(self, names: Sequence[str]) -> Sequence[str]:
        """Under masks or noise, (weight, age) becomes its alphabetical ranks (1, 0). Ranks pass through unchanged."""
        return ranks(names) if self._key == RANKS else names

    def take(self, silo: str, names: Sequence[str]) -> bool:
        """Records a silo's column names. Returns False if a name has had another position before.

        After (age, weight), the names (weight, age) are a conflict. (Age, weight) are not, since no name has moved. But
        then the silos do not agree, and the model is stored without names.
        """
        if self.wanted and self._key == COLUMNS and has_other_order(self._saved, names):
            return False
        names = tuple(self._as_sent(names))  # a simulated silo gives the names themselves
        positions = _index_by_name(names)
        has_duplicates = len(positions) < len(names)
        if not self.wanted or has_duplicates:
            return True
        if self._in_pool:
            self._count_vote(names)
        if any(self._positions.get(name, index) != index for name, index in positions.items()):
            return False
        if self._in_pool and (self._key in self._saved or (self._reference and names != self._reference)):
            return True  # devices are too many to remember, and none may erase what the others have agreed on
        if silo not in self._silos:  # so a silo cannot fill the memory with new names in each round
            self._silos.add(silo)
            self._positions |= positions
        self._reference = self._reference or names
        if names != self._reference:
            self._saved[self._key] = []  # for good: `setdefault` never replaces it
        elif len(self._silos) >= self._min_cohort:
            self._saved.setdefault(self._key, list(names))
        return True

    def _count_vote(self, names: tuple[str, ...]) -> None:
        """Does one step of the Boyer-Moore majority vote, which needs memory for only one candidate."""
        if self._majority_lead == 0:
            self._majority = names
        self._majority_lead += 1 if names == self._majority else -1

    def follow_majority(self) -> None:
        """Adopts the majority's column order in a pool whose first round was abandoned.

        The fastest device may have had an unusual order.
        """
        if self._in_pool and not self._saved:
            self._reset()
            self._reference = self._majority
            self._positions = _index_by_name(self._majority)

    def state(self) -> dict[str, list[str]]:
        return dict(self._saved)


def _index_by_name(names: Sequence[str]) -> dict[str, int]:
    return {name: index for index, name in enumerate(names)}


def has_other_order(state: Mapping[str, Any], names: Sequence[str]) -> bool:
    """Whether these names contradict the ranks that a job with masks or noise has left. For a job that continues it."""
    return bool(names and state.get(RANKS)) and ranks(names) != list(state[RANKS])


def first_state(columns: Sequence[str]) -> dict[str, Any]:
    """Returns the coordinator's state for a job whose initial model has these columns."""
    return {INITIAL: list(columns)} if columns else {}


def model_metadata(state: Mapping[str, Any]) -> dict[str, str]:
    """Returns the metadata about columns for a model file, given the coordinator's saved ``state``."""
    return {COLUMNS: json.dumps(state[COLUMNS])} if state.get(COLUMNS) else {}
