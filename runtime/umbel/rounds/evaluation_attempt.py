"""The evaluation of one model version by the members that are available when it opens."""

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from umbel.rounds.attempt import DONE, NOT_ELIGIBLE, NOT_PERFORMED
from umbel.sdk.pooled import Pooled

# The protocol's reasons for declining that a further attempt would meet again.
CODE_FAULTS = ("DECLINE_ERROR", NOT_PERFORMED, "DECLINE_UNSUPPORTED", "DECLINE_DONE")


@dataclass(slots=True)
class EvaluationAttempt:
    """One attempt to evaluate a model.

    Each invited member is in exactly one of ``awaited``, ``counted``, ``tested`` and ``declined``.

    Attributes:
        anonymous_counts: Under secure aggregation, the number of silos that report each metric that only some silos
            have. Which silos they are stays unknown.
        tested: The ``test_silos`` that have answered. Their results affect no decision.
        is_held: Whether the evaluation needs an absent silo now; see `umbel.rounds.held_evaluations`.
        was_held: Whether it has at any time.
        awaits_test_silos: Whether it is also held for queued test silos.
        is_final: Whether it is held for all queued silos.
        only_tests: Whether only the test silos are asked, since the others have evaluated this model.
        lacks_silos_since: Since when it is held for the privacy thresholds; None if it is not.
        extra_seconds: By how much the deadline is later for each silo that got its task late.
        extension: How much of ``timeout`` is beyond the job's; see `umbel.rounds.extension`.
        unextended: The silos whose tasks have no extension.
        crashing: As in `Attempt`.
    """

    round: int
    attempt: int
    deadline: float
    awaited: set[str]
    counted: set[str] = field(default_factory=set)
    declined: set[str] = field(default_factory=set)
    anonymous_counts: dict[str, int] = field(default_factory=dict)
    test_silos: frozenset[str] = frozenset()
    tested: set[str] = field(default_factory=set)
    timeout: float = math.inf  # the one from which the deadline was computed
    is_initial: bool = False  # it is that of spec.evaluation.initial
    unable: set[str] = field(default_factory=set)  # those in ``declined`` whose code cannot evaluate the model
    ineligible: set[str] = field(default_factory=set)  # those in ``declined`` that could do it at another time
    skipped: set[str] = field(default_factory=set)  # those in ``declined`` whose scripts do not validate this model
    masked: frozenset[str] = frozenset()  # those that have answered, and are asked for the secure sum
    examples: int = 0  # behind the answers of the silos that count toward the quorum
    is_held: bool = False
    was_held: bool = False
    awaits_test_silos: bool = False
    is_final: bool = False
    only_tests: bool = False
    lacks_silos_since: float | None = None
    extra_seconds: dict[str, float] = field(default_factory=dict)
    extension: float = 0.0
    unextended: set[str] = field(default_factory=set)
    crashing: set[str] = field(default_factory=set)
    _reporters: dict[str, set[str]] = field(default_factory=dict)

    @property
    def invited(self) -> int:
        return len(self.awaited) + len(self.counted) + len(self.tested) + len(self.declined)

    def has_invited(self, silo: str) -> bool:
        return any(silo in silos for silos in (self.awaited, self.counted, self.tested, self.declined))

    def list_awaited(self) -> Collection[str]:
        return self.awaited

    @property
    def timeout_at(self) -> float:
        return self.deadline - self.extension

    def timeout_at_of(self, silo: str) -> float:
        return self.timeout_at + self.extra_seconds.get(silo, 0.0)

    def deadline_of(self, silo: str) -> float:
        return (self.timeout_at if silo in self.unextended else self.deadline) + self.extra_seconds.get(silo, 0.0)

    def restart_timeout(self, silo: str, now: float) -> None:
        """Gives a silo a full timeout from now."""
        self.extra_seconds[silo] = now + self.timeout - self.deadline

    def check_upload(self, silo: str) -> tuple[str, str] | None:
        """Returns (code, reason) to answer metrics of ``silo`` with, or None if they are still awaited."""
        if silo in self.awaited:
            return None
        if silo in self.counted or silo in self.tested:
            return "ACCEPTED", ""
        return ("ROUND_CLOSED", "") if silo in self.declined else ("REJECTED", "NOT_IN_COHORT")

    def count(self, silo: str, metrics: Mapping[str, float]) -> None:
        self.awaited.remove(silo)
        if silo in self.test_silos:
            return self.tested.add(silo)
        self.counted.add(silo)
        for name, value in metrics.items():
            # A pooled metric may be undefined on one silo alone.
            if math.isfinite(value) or (isinstance(value, Pooled) and value.cells):
                self._reporters.setdefault(name, set()).add(silo)

    def restrict_to_unmasked(self, silos: frozenset[str], reporters: Mapping[str, int]) -> None:
        """Under secure aggregation, only the silos in the secure sum count."""
        self.declined |= self.masked - silos
        self.counted -= self.declined
        self.tested -= self.declined
        self.anonymous_counts = {name: count for name, count in reporters.items() if count < len(silos)}
        # Without an entry, `reporters` would name all silos, and each would count as having met stopWhen's target.
        self._reporters = {name: set() for name in self.anonymous_counts}

    def reporters(self, metric: str) -> set[str]:
        """Returns the silos known to be behind a metric. One that no silo names is derived from what all have sent."""
        return self._reporters.get(metric, self.counted)

    def decline(self, silo: str, reason: str = "") -> None:
        if silo in self.awaited:
            self.awaited.remove(silo)
            self.declined.add(silo)
            if reason == DONE:
                self.skipped.add(silo)
            if reason in CODE_FAULTS:
                self.unable.add(silo)
            elif reason == NOT_ELIGIBLE:
                self.ineligible.add(silo)

    def failed_by_ineligibility(self, quorum: int) -> bool:
        """Whether fewer than ``quorum`` silos have answered only because others were not eligible."""
        return len(self.counted) < quorum <= len(self.counted) + len(self.ineligible - self.test_silos)

    def extend(self, timeout: float) -> bool:
        """Moves the deadline if ``timeout`` is longer than the evaluation's. Returns whether it has moved."""
        self.extension = min(self.extension, max(0.0, self.timeout - timeout))
        if timeout <= self.timeout:
            return False
        self.deadline += timeout - self.timeout
        self.timeout = timeout
        return True
