"""Kaplan-Meier curves from summed counts, at the times at which they reveal no small number of rows.

A published survival tells a reader how many events have happened so far, and a number at risk then tells how many rows
were censored. So each published time cuts the events, or the censored rows, into an earlier and a later part. A time
is published only if none of the parts between all cuts is small. The common times of the table under the figure are
tried first, then the latest step of each curve, then steps that all curves can take together, and last all others.
"""

from collections.abc import Sequence
from itertools import product
from typing import Any

import numpy as np

from umbel.analytics.models.curves import (
    EVENT,
    MEDIAN,
    UNKNOWN,
    TimeGrid,
    at_risk_of,
    band,
    default_moments,
    end_of_follow_up,
    ending_with,
    product_limit,
)
from umbel.analytics.rows import Floats
from umbel.analytics.suppression import Counts, small, suppress_in_line


def curves_of(counts: Counts, grid: TimeGrid, times: Sequence[float] | None, least: int) -> list[dict[str, Any]]:
    """Returns each group's curve. A group whose size is suppressed has none, because its first point would show it."""
    hidden = suppress_in_line(counts.sum(axis=(1, 2)), least)
    chosen = [round(time / grid.unit) for time in times or ()]
    ends = [] if chosen else end_of_follow_up(counts[~hidden], grid, least)
    moments = chosen or ending_with(ends, default_moments(counts[~hidden], grid, least))
    steps = grid.steps(counts[~hidden][:, EVENT].sum(axis=0))
    estimates = {at: _KaplanMeier(counts[at], grid, least) for at in np.flatnonzero(~hidden).tolist()}
    for each, moment in product(estimates.values(), ends):
        each.at(moment)
    for each in () if chosen else estimates.values():
        each.reach_median([*moments, *steps])
    # Each of these cuts costs the curve some detail, so a time that the analyst did not ask for is used only if it
    # gives a number at risk too, or a bound of it.
    entries = {
        group: [each.at(moment, needs_at_risk=moment not in (*chosen, *ends)) for moment in moments]
        for group, each in estimates.items()
    }
    if least > 1:
        _align_steps(list(estimates.values()), steps)
    curves: list[dict[str, Any]] = []
    for group, (censored, _) in enumerate(counts):
        curve: dict[str, Any] = {"rows": None, "events": None, **dict.fromkeys(MEDIAN), "points": [], "times": []}
        estimate = estimates.get(group)
        if estimate:
            points = estimate.points(steps)
            curve |= estimate.totals() | estimate.median() | {"points": points, "times": entries[group]}
            if least == 1:
                curve["censoredAt"] = [grid.time(moment) for moment in grid.steps(censored)]
        curves.append(curve)
    return curves


def _align_steps(estimates: Sequence[_KaplanMeier], moments: Sequence[int]) -> None:
    """Reserves the latest step that each curve can have, and then the steps that all curves can take together.

    Equal curves that step at different times would look different. A curve with no step at all is not waited for.
    """
    for estimate in estimates:
        estimate.extend(moments)
    stepping = [estimate for estimate in estimates if any(map(estimate.has_room, moments))]
    for moment in moments if stepping else ():
        if all(estimate.has_room(moment) for estimate in stepping):
            for estimate in stepping:
                estimate.step(moment)


class _Cuts:
    """The places at which the published numbers cut one running count."""

    def __init__(self, running: Counts, least: int) -> None:
        self._running = running
        self._least = least
        self._cuts = np.array([0, running[-1]])

    def has_room(self, moment: int) -> bool:
        """Returns whether a cut after this moment would leave no small part."""
        return not small(abs(self._cuts - self._running[moment]), self._least).any()

    def add(self, moment: int) -> bool:
        """Cuts the count after this moment if that is allowed, and returns whether it did."""
        allowed = self.has_room(moment)
        if allowed and self._least > 1:
            self._cuts = np.append(self._cuts, self._running[moment])
        return allowed

    def slack(self, moment: int) -> int | None:
        """If this moment is only a few from a cut, returns how much higher its count could be with that still true.

        So a bound can be published that says no more than a suppressed cell does. Returns None if the cut on the other
        side is so near that the bound would say more.
        """
        count = self._running[moment]
        previous = self._cuts[self._cuts <= count].max()
        following = self._cuts[self._cuts >= count].min()
        if following - previous < 2 * self._least - 1:
            return None
        if small(count - previous, self._least):
            return int(previous + self._least - 1 - count)
        return int(following - 1 - count) if small(following - count, self._least) else None


class _KaplanMeier:
    """The estimate for one group, for as long as ``least`` rows remain at risk; to its end if ``least`` is 1."""

    def __init__(self, counts: Counts, grid: TimeGrid, least: int) -> None:
        self.grid = grid
        self._least = least
        self._censored, self._events = counts
        self._has_few_events = bool(small(self._events.sum(), least))
        self._at_risk = at_risk_of(counts)
        self._remaining = self._at_risk - counts.sum(axis=0)  # after each moment
        # A fixed follow-up censors all survivors on its last day, whose estimate is often the primary endpoint.
        followed = (self._remaining >= least) | ((self._censored >= least) & grid.exact)
        self._last = int(np.count_nonzero(followed)) - 1
        if least == 1:
            self._last = max(grid.steps(counts.sum(axis=0)), default=-1)
        self._survival, variance = product_limit(self._events, self._at_risk)
        self._low, self._high = band(self._survival, variance)
        censored, self._so_far = counts.cumsum(axis=1)
        self._censored_cuts = _Cuts(censored, least)
        self._event_cuts = _Cuts(self._so_far, least)
        self._steps = {0: 0}  # the moment of each reserved step, by its number of events so far

    def totals(self) -> dict[str, int | None]:
        """Returns the number of rows, and that of events if it may be published."""
        censored = int(self._censored.sum())
        events = int(self._events.sum())
        shown = not small(censored, self._least) and not self._has_few_events
        return {"rows": censored + events, "events": events if shown else None}

    def median(self) -> dict[str, float | None]:
        """Returns the median and its 95% confidence interval, in which the band crosses 1/2. None is "not reached".

        Rounding hides the order within an interval. The estimate is highest if the censored rows leave after the
        events, and lowest if they leave before them. So the median of the exact times lies between those of these two
        curves, and the confidence interval is widened to cover both.
        """
        at_risk = self._at_risk if self.grid.exact else self._at_risk - self._censored
        lowest, variance = product_limit(self._events, at_risk)
        found = (
            self._latest_crossing(self._survival),
            self._earliest_crossing(lowest),
            self._earliest_crossing(np.minimum(self._low, band(lowest, variance)[0])),
            self._latest_crossing(band(self._survival, variance)[1]),
        )
        return dict(zip(MEDIAN, found, strict=True))

    def _below_half(self, curve: Floats) -> Counts:
        return np.flatnonzero(curve[: self._last + 1] <= 0.5 + 1e-12)

    def _latest_crossing(self, curve: Floats) -> float | None:
        """Returns an upper bound for the time at which the curve falls to one half, or None if it never does.

        A time before which only a few events lie is replaced by a later one.
        """
        reached = self._below_half(np.where(self._events.cumsum() >= self._least, curve, 1))
        return self.grid.time(int(reached[0])) if len(reached) else None

    def _earliest_crossing(self, curve: Floats) -> float | None:
        """Returns a lower bound for the time at which the curve falls to one half, or None if it never does.

        A time before which only a few events lie is replaced by 0.
        """
        reached = self._below_half(curve)
        if not len(reached):
            return None
        if self._events[: reached[0] + 1].sum() < self._least:
            return 0.0
        return self.grid.time(max(0, int(reached[0]) - (not self.grid.exact)))

    def has_room(self, moment: int) -> bool:
        """Returns whether the curve's own cuts allow a further step at this moment."""
        return moment <= self._last and self._so_far[moment] not in self._steps and self._event_cuts.has_room(moment)

    def step(self, moment: int) -> bool:
        """Reserves an estimate at this moment if that is allowed, and returns whether it did."""
        allowed = self._event_cuts.add(moment)
        if allowed:
            self._steps.setdefault(self._so_far[moment], moment)
        return allowed

    def extend(self, moments: Sequence[int]) -> None:
        """Reserves the latest of these moments that is allowed, if it makes the curve longer."""
        end = max(self._steps.values())
        for moment in reversed(moments):
            if moment < end or (self.has_room(moment) and self.step(moment)):
                return

    def reach_median(self, moments: Sequence[int]) -> None:
        """Reserves a step at or after the median if it can, so that other cuts do not make the curve end before it."""
        for moment in moments if self._least > 1 else ():
            if moment <= self._last and self._survival[moment] <= 0.5 + 1e-12 and self.step(moment):
                return

    def points(self, moments: Sequence[int]) -> list[dict[str, Any]]:
        """Returns the steps of the curve: the reserved ones, and any of ``moments`` that still fit in between."""
        if self._least == 1:
            return [self.at(moment) for moment in self.grid.steps(self._events)]
        for moment in filter(self.has_room, moments):
            self.step(moment)
        earliest = {self._so_far[moment]: moment for moment in reversed(moments) if moment <= self._last}
        drops = [0]
        for count, reserved in sorted(self._steps.items())[1:]:
            # A drop waits for the other curves, but not for longer than its own events took.
            first = earliest.get(count, reserved)
            drops.append(first if reserved % self.grid.stride or reserved - first > first - drops[-1] else reserved)
        return [self.at(moment) for moment in drops[1:] if moment % self.grid.stride == 0]

    def at(self, moment: int, *, needs_at_risk: bool = False) -> dict[str, Any]:
        """Returns what may be published of this moment, given everything that was asked for earlier."""
        point: dict[str, Any] = {"time": self.grid.time(moment), **UNKNOWN, "atRisk": None}
        if moment > self._last:
            return point | {"atRisk": 0} if self._least == 1 else point
        moment = min(moment, len(self._events) - 1)
        # A bound can tell the number of all censored rows, from which that of the events follows.
        slack = None if self._has_few_events else self._censored_cuts.slack(moment)
        useful = not needs_at_risk or slack is not None or self._censored_cuts.has_room(moment)
        if not useful or not self.step(moment):
            return point
        estimates = self._survival, self._low, self._high
        point |= {key: float(values[moment]) for key, values in zip(UNKNOWN, estimates, strict=True)}
        if self._censored_cuts.add(moment):
            point["atRisk"] = int(self._remaining[moment])
        elif slack is not None and self._remaining[moment] >= self._least:
            point["atRiskAtLeast"] = int(self._remaining[moment]) - slack
        return point
