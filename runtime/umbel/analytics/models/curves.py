"""Kaplan-Meier curves from summed counts, at the times at which they reveal no small number of rows.

A published survival tells a reader how many events have happened so far, and a number at risk then tells how many rows
were censored. So each published time cuts the events, or the censored rows, into an earlier and a later part. A time
is published only if none of the parts between all cuts is small. The common times of the table under the figure are
tried first, then steps that all curves can take together, and last the further steps of each curve.

Counts have the shape (group, censored or event, moment), where moment m stands for the time m times the interval.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from umbel.analytics.grid import round_step, snapped
from umbel.analytics.models.newton import NORMAL_95
from umbel.analytics.suppression import Counts, hidden_in_line, published, small

DEFAULT_TIMES = 7  # at most
UNKNOWN = {"survival": None, "low": None, "high": None}


def at_risk_of(counts: Counts) -> Counts:
    """Returns the number of rows whose time is each moment or a later one."""
    return np.cumsum(counts.sum(axis=-2)[..., ::-1], axis=-1)[..., ::-1]


def curves_of(counts: Counts, interval: float, times: Sequence[float] | None, least: int) -> list[dict[str, Any]]:
    """Returns each group's curve. A group whose size is suppressed has none, because its first point would show it."""
    totals = counts.sum(axis=2)
    hidden = hidden_in_line(totals.sum(axis=1), least)
    moments = (
        [round(time / interval) for time in times] if times else _default_moments(counts[~hidden], interval, least)
    )
    estimates = {int(group): _KaplanMeier(counts[group], interval, least) for group in np.flatnonzero(~hidden)}
    # Each of these cuts costs the curve some detail, so a time that the analyst did not ask for is used only if it
    # gives a number at risk too.
    entries = {
        group: [estimate.at(moment, needs_at_risk=not times) for moment in moments]
        for group, estimate in estimates.items()
    }
    if least > 1:
        _align_steps(list(estimates.values()), np.flatnonzero(counts[~hidden, 1].any(axis=0)).tolist())
    curves: list[dict[str, Any]] = []
    for group, (censored, events) in enumerate(totals):
        curve: dict[str, Any] = {"rows": None, "events": None, "median": None, "points": [], "times": []}
        if estimate := estimates.get(group):
            curve["rows"] = int(censored + events)
            curve["events"] = None if small(censored, least) else published(events, least)
            curve |= {"median": estimate.median(), "points": estimate.points(), "times": entries[group]}
        curves.append(curve)
    return curves


def _align_steps(estimates: Sequence[_KaplanMeier], moments: Sequence[int]) -> None:
    """Reserves a step in all curves at each moment that allows one in all of them.

    Equal curves that step at different times would look different. A curve with no step at all is not waited for.
    """
    stepping = [estimate for estimate in estimates if any(map(estimate.may_step, moments))]
    for moment in moments:
        if all(estimate.may_step(moment) for estimate in stepping):
            for estimate in stepping:
                estimate.reserve_step(moment)


def shows_events(curve: Mapping[str, Any]) -> bool:
    """Returns whether a curve publishes a number of events or of rows at risk, at any time."""
    times = curve.get("times", ())  # a step that Umbel 0.2 has saved has none
    return bool(curve["points"] or curve["events"] or any(entry["survival"] is not None for entry in times))


def _default_moments(counts: Counts, interval: float, least: int) -> range:
    """Returns evenly spaced moments, at round times if possible, for as long as some group has enough rows at risk."""
    last = int(np.count_nonzero((at_risk_of(counts)[:, 1:] >= least).any(axis=0))) - 1
    if last < 1:
        return range(0)
    step = round_step(last * interval / DEFAULT_TIMES) / interval
    if not math.isclose(step, round(step)):
        step = round_step(max(1, last / DEFAULT_TIMES))
    return range(round(step), last + 1, round(step))


class _Cuts:
    """The places at which the published numbers cut one running count."""

    def __init__(self, running: Counts, least: int) -> None:
        self._running, self._least = running, least
        self._cuts = np.array([0, running[-1]])

    def distance(self, moment: int) -> int:
        """Returns the count between this moment and the nearest cut."""
        return int(abs(self._cuts - self._running[moment]).min())

    def allows(self, moment: int) -> bool:
        """Returns whether a cut after this moment would leave no small part."""
        return not small(abs(self._cuts - self._running[moment]), self._least).any()

    def add(self, moment: int) -> bool:
        """Cuts the count after this moment if that is allowed, and returns whether it did."""
        if allowed := self.allows(moment):
            self._cuts = np.append(self._cuts, self._running[moment])
        return allowed


class _KaplanMeier:
    """The estimate for one group, for as long as ``least`` rows remain at risk."""

    def __init__(self, counts: Counts, interval: float, least: int) -> None:
        self._interval, self._least = interval, least
        at_risk = at_risk_of(counts)
        self._remaining = at_risk[1:][at_risk[1:] >= least]  # after each moment
        exposed, self._events = at_risk[: len(self._remaining)].astype(np.float64), counts[1, : len(self._remaining)]
        self._survival = np.cumprod(1 - self._events / exposed)
        self._variance = np.cumsum(self._events / (exposed * (exposed - self._events)))  # Greenwood's, of the logarithm
        self._censored_cuts, self._event_cuts = (_Cuts(running, least) for running in counts.cumsum(axis=1))

    def median(self) -> float | None:
        reached = np.flatnonzero((self._survival <= 0.5 + 1e-12) & (self._events.cumsum() >= self._least))
        return self._time(int(reached[0])) if len(reached) else None

    def may_step(self, moment: int) -> bool:
        """Returns whether the curve can have a further step at this moment."""
        return moment < len(self._remaining) and self._event_cuts.distance(moment) >= self._least

    def reserve_step(self, moment: int) -> None:
        self._event_cuts.add(moment)

    def points(self) -> list[dict[str, Any]]:
        """Returns the published steps of the curve."""
        candidates = (self.at(moment) for moment in np.flatnonzero(self._events).tolist())
        return [point for point in candidates if point["survival"] is not None]

    def at(self, moment: int, *, needs_at_risk: bool = False) -> dict[str, Any]:
        """Returns what may be published of this moment, given everything that was asked for earlier."""
        useful = moment < len(self._remaining) and (not needs_at_risk or self._censored_cuts.allows(moment))
        if not useful or not self._event_cuts.add(moment):
            return {"time": self._time(moment), **UNKNOWN, "atRisk": None}
        survival = float(self._survival[moment])
        # The confidence interval is symmetric on the scale of log(-log(survival)).
        factor = math.exp(-NORMAL_95 * math.sqrt(self._variance[moment]) / math.log(survival)) if survival < 1 else 1
        return {
            "time": self._time(moment),
            "survival": survival,
            "low": survival**factor,
            "high": survival ** (1 / factor),
            "atRisk": int(self._remaining[moment]) if self._censored_cuts.add(moment) else None,
        }

    def _time(self, moment: int) -> float:
        return snapped(moment * self._interval, 14)
