"""The noise of DP-SGD under ``accounting: PLD``: the least with which all of a job's attempts keep its ε and δ.

Unlike Rényi costs, loss distributions cannot be mixed freely: attempts that would each keep the budget if repeated may
break it together, when they are chosen after earlier results. So a silo stores its first schedule, and an attempt with
another sampling rate or more steps gets enough noise to have no higher δ than the first, at every ε. The whole job is
then as private as if every attempt were the first.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import lru_cache
from pathlib import Path

from umbel.common import files
from umbel.errors import UmbelError
from umbel.privacy.loss_distribution import Grid, LossDistribution, sampled_gaussian
from umbel.privacy.terms import NoiseTerms

FILE = "schedule.json"
PRECISION = 1e-3  # of the noise multiplier, which is rounded up
LEAST_MULTIPLIER = 0.1
SLACK = 0.02  # the part of δ that is kept for rounding errors, and as much again for attempts with another schedule


class DamagedSchedule(UmbelError):
    """The silo's stored schedule cannot be read, so the noise that keeps the budget is not known."""


@dataclass(frozen=True, slots=True)
class NoiseSchedule:
    """One attempt's ``steps`` on Poisson batches with a sampling ``rate``, and their noise ``multiplier``."""

    rate: float
    steps: int
    multiplier: float

    def losses(self, grid: Grid) -> list[LossDistribution]:
        return [step.times(self.steps) for step in sampled_gaussian(grid, self.rate, self.multiplier)]


def tight_multiplier(terms: NoiseTerms, state: str, rate: float, steps: int) -> float:
    """Returns the noise multiplier of an attempt. ``state``: the silo's state folder; "" in a simulation or a dry run,
    where each schedule counts as the first. Raises DamagedSchedule or OSError."""
    path = Path(state, FILE)
    stored = _stored(path) if state else {}
    first = stored.get(terms.text)
    if first is not None:
        return _as_private_as(terms, first, rate, steps)
    first = _calibrated(terms, rate, steps)
    stored[terms.text] = first
    if state:
        files.replace(
            path, json.dumps({text: asdict(schedule) for text, schedule in stored.items()}).encode(), durable=True
        )
    return first.multiplier


def _stored(path: Path) -> dict[str, NoiseSchedule]:
    """Returns the first schedule by the terms that it was made for. It says nothing of the noise for other terms."""
    try:
        return {
            text: NoiseSchedule(float(fields["rate"]), int(fields["steps"]), float(fields["multiplier"]))
            for text, fields in json.loads(path.read_bytes()).items()
        }
    except FileNotFoundError:
        return {}
    except (ValueError, TypeError, KeyError, AttributeError):
        raise DamagedSchedule(f"{path} is damaged; restore it, or start a new job") from None


@lru_cache(maxsize=1024)
def _calibrated(terms: NoiseTerms, rate: float, steps: int) -> NoiseSchedule:
    plan = terms.plan
    grid = _grid(terms, steps)
    metrics = []
    if plan.evaluations:  # releases with Gaussian noise add up to one such release
        together = terms.allowance.part(plan.evaluation * plan.evaluations).noise_multiplier
        metrics = [sampled_gaussian(grid, 1.0, together)[0]]

    def keeps_budget(multiplier: float) -> bool:
        for step in sampled_gaussian(grid, rate, multiplier):
            whole = step.times(steps).times(plan.trainings)
            if (whole.then(*metrics) if metrics else whole).delta(terms.epsilon) > terms.delta * (1 - 2 * SLACK):
                return False
        return True

    return NoiseSchedule(rate, steps, _least(keeps_budget))


@lru_cache(maxsize=64)
def _as_private_as(terms: NoiseTerms, first: NoiseSchedule, rate: float, steps: int) -> float:
    if rate <= first.rate and steps <= first.steps:
        return first.multiplier
    grid = _grid(terms, first.steps)
    slack = terms.delta * SLACK / terms.plan.trainings
    limits = [distribution.deltas() + slack for distribution in first.losses(grid)]

    def is_covered(multiplier: float) -> bool:
        found = NoiseSchedule(rate, steps, multiplier).losses(grid)
        return all((distribution.deltas() <= limit).all() for distribution, limit in zip(found, limits, strict=True))

    return _least(is_covered)


def _grid(terms: NoiseTerms, steps: int) -> Grid:
    return Grid.around(terms.epsilon, steps * terms.plan.trainings)


def _least(is_enough: Callable[[float], bool]) -> float:
    """Returns the least noise multiplier that is enough, by bisection."""
    too_little = LEAST_MULTIPLIER
    enough = 1.0
    while not is_enough(enough):
        too_little = enough
        enough = 4 * enough
        if enough > 1e9:
            raise UmbelError("spec.privacy.differentialPrivacy.accounting: PLD finds no noise for this job; use Renyi")
    while enough > too_little * (1 + PRECISION):
        middle = math.sqrt(too_little * enough)
        too_little, enough = (too_little, middle) if is_enough(middle) else (middle, enough)
    return enough
