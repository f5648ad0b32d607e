"""The check that the survival curves of different steps reveal no small number of rows together.

A curve of all patients that steps a day after those of both arms gives the events of that day. So the rows are divided
into cells: by their group in each step, by censoring or event, and by time. Every number that a curve publishes is a
sum of cells. A linear program finds the lowest and the highest value that a further sum can have, given those so far.
The distance from the true value to either bound is the count that a reader would get by subtraction, so neither may be
small. The reader is assumed to know which cells are empty.

What earlier steps have published is read from their results, so this check needs no state of its own.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np
from scipy.optimize import LinearConstraint, milp
from scipy.sparse import csr_array
from scipy.sparse.csgraph import connected_components

from umbel.analytics.models.curves import (
    CENSORED,
    EVENT,
)
from umbel.analytics.rows import Floats
from umbel.analytics.suppression import Counts, Mask, small
from umbel.sdk.questions import ProgramError, Silos

Result = Mapping[str, Any]


class JointCuts:
    """The parts into which the curves of several steps cut their rows. The last step is the one being checked.

    Each line of ``groups`` has a combination of groups, one for each step, with -1 for rows that the step does not use.
    ``counts`` has the shape (combination, censored or event, interval), and the intervals end at ``times``.
    """

    def __init__(self, groups: Counts, counts: Counts, times: Floats, least: int) -> None:
        combination, self._kinds, interval = np.nonzero(counts)
        self._counts = counts[counts > 0]
        self._groups = groups[combination].T
        self._times = np.append(times, math.inf)[interval]
        self._least = least
        # For each step and cell, the number of the smallest part around it whose size is published, or -1.
        self._parts: Counts = np.full(self._groups.shape, -1)
        self._solved: dict[tuple[int, int, float], tuple[int, int]] = {}

    def add_size(self, group: int, step: int = -1) -> None:
        """Records that a group's number of rows is published."""
        self._separate(step, self._groups[step] == group)

    def add(self, group: int, kind: int, time: float, step: int = -1) -> None:
        """Records that the number of a group's events, or of its censored rows, up to this time is published."""
        self._separate(step, self._cut_off(group, kind, time, step))

    def add_all(self, groups: Iterable[int], time: float) -> bool:
        """Cuts the events of all these groups at this time, or of none, and returns whether it did."""
        before = self._parts.copy(), self._solved
        for group in groups:
            if not self.allows(group, EVENT, time):
                self._parts, self._solved = before
                return False
            self.add(group, EVENT, time)
        return True

    def allows(self, group: int, kind: int, time: float) -> bool:
        return not any(small(margin, self._least) for margin in self.margins(group, kind, time))

    def margins(self, group: int, kind: int, time: float) -> tuple[int, int]:
        """Returns how much lower and how much higher this count could be, for all that a reader knows."""
        key = (group, kind, time)
        if key not in self._solved:
            cells = self._cut_off(group, kind, time, step=-1)
            self._solved[key] = self._margins(cells) if cells.any() else (0, 0)
        return self._solved[key]

    def _separate(self, step: int, cells: Mask) -> None:
        self._parts[step, cells] = self._parts.max() + 1
        self._solved = {}

    def _cut_off(self, group: int, kind: int, time: float, step: int) -> Mask:
        """Returns the cells before a cut in the part that it divides. There are none if the count is known already."""
        before = (self._groups[step] == group) & (self._kinds == kind) & (self._times <= time)
        return np.asarray(before & np.isin(self._parts[step], self._parts[step, ~before]))

    def _margins(self, cells: Mask) -> tuple[int, int]:
        known = self._parts >= 0
        positions = np.array([self._parts[known], np.nonzero(known)[1]], np.int32)  # `milp` of SciPy 1.14 needs 32 bits
        sums = csr_array((np.ones(known.sum()), tuple(positions)))
        sums.resize((sums.shape[0], len(cells)))
        # Only the parts that are linked to these cells matter. A time at which all curves step ends the links.
        component = connected_components(sums @ sums.T, directed=False)[1]
        sums = sums[component == component[self._parts[-1, cells][0]]]
        totals = sums @ self._counts
        linked = np.unique(sums.indices)
        published = LinearConstraint(sums[:, linked], totals, totals)
        margins = []
        for sign in (1.0, -1.0):
            best = milp(sign * cells[linked], constraints=published)
            if not best.success:
                raise ProgramError("its curves could not be compared with earlier ones; set a wider `interval`")
            margin = round(sign * self._counts[cells].sum() - best.fun, 4)
            margins.append(max(1, math.floor(margin)) if margin > 0 else 0)
        return margins[0], margins[1]


def published_times(results: Iterable[Result]) -> set[float]:
    return {point["time"] for result in results for curve in result["curves"] for point in _estimates(curve)}


def joint_cuts(
    silos: Silos, earlier: Mapping[int, Result], index: int, unit: float, times: Sequence[float], least: int
) -> JointCuts | None:
    """Returns the cuts of the ``earlier`` steps, or None if they share no row with the step ``index``.

    That step counts its rows at the multiples of ``unit``, and may cut them only at ``times``.
    """
    steps = [*earlier, index]
    units = [*(result.get("resolution", result["interval"]) for result in earlier.values()), unit]
    ends = np.array(sorted({*times, *published_times(earlier.values())}), np.float64)
    groups = np.zeros((1, 0), np.int64)
    for count in range(1, len(steps) + 1):  # one step at a time, because most combinations of groups do not occur
        payload = {
            "steps": steps[:count],
            "units": units[:count],
            "times": ends.tolist() if count == len(steps) else [],
        }
        counts = silos.sum("joint_counts", **payload, groups=groups.tolist())["counts"]
        occurs = counts.sum(axis=(2, 3)) > 0
        occurs[0, 0] = True  # the rows that no step so far uses, which are not counted
        combination, last = np.nonzero(occurs)
        groups = np.column_stack([groups[combination], last - 1])
        counts = counts[occurs]
    if not (groups[groups[:, -1] >= 0, :-1] >= 0).any():
        return None
    joint = JointCuts(groups, counts, ends, least)
    for step, result in enumerate(earlier.values()):
        for group, curve in enumerate(result["curves"]):
            if curve["rows"]:
                _record_cuts(joint, step, group, curve)
    return joint


def _estimates(curve: Result) -> list[Result]:
    return [point for point in (*curve["points"], *curve.get("times", ())) if point["survival"] is not None]


def _record_cuts(joint: JointCuts, step: int, group: int, curve: Result) -> None:
    joint.add_size(group, step)
    if curve["events"] is not None:
        joint.add(group, EVENT, math.inf, step)
    for point in _estimates(curve):
        for kind in (EVENT,) if point["atRisk"] is None else (EVENT, CENSORED):
            joint.add(group, kind, point["time"], step)
