"""The noise of DP-SGD under ``accounting: PLD``: the least with which all of a job's attempts keep its ε and δ.

Unlike Rényi costs, loss distributions cannot be mixed freely: attempts that would each keep the budget if repeated may
break it together, when they are chosen after earlier results. So a silo stores its first schedule, and an attempt with
another sampling rate or more steps gets enough noise to have no higher δ than the first, at every ε. The whole job is
then as private as if every attempt were the first.
"""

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
MIN_MULTIPLIER = 0.1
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
        """Returns the attempt's loss distributions, for removing a unit and for adding one."""
        return [step.self_compose(self.steps) for step in sampled_gaussian(grid, self.rate, self.multiplier)]


def tight_multiplier(terms: NoiseTerms, state: str, rate: float, steps: int) -> float:
    """Returns the noise multiplier of an attempt.

    Args:
        state: The silo's state directory, or "" in a simulation or dry run, where each schedule counts as the first.

    Raises:
        DamagedSchedule: The stored schedule is corrupt.
        OSError: The schedule cannot be read or written.
    """
    path = Path(state, FILE)
    schedules = _read_schedules(path) if state else {}
    first = schedules.get(terms.text)
    if first is not None:
        return _calibrate_to_first_attempt(terms, first, rate, steps)
    first = _calibrate_to_budget(terms, rate, steps)
    schedules[terms.text] = first
    if state:
        content = json.dumps({text: asdict(schedule) for text, schedule in schedules.items()})
        files.replace(path, content.encode(), durable=True)
    return first.multiplier


def _read_schedules(path: Path) -> dict[str, NoiseSchedule]:
    """Returns the first schedule by the terms that it was made for. It says nothing of the noise for other terms."""
    try:
        return {
            text: NoiseSchedule(float(fields["rate"]), int(fields["steps"]), float(fields["multiplier"]))
            for text, fields in json.loads(path.read_bytes()).items()
        }
    except FileNotFoundError:
        return {}
    except ValueError, TypeError, KeyError, AttributeError:
        raise DamagedSchedule(f"{path} is corrupt; restore it, or start a new job") from None


@lru_cache(maxsize=1024)
def _calibrate_to_budget(terms: NoiseTerms, rate: float, steps: int) -> NoiseSchedule:
    """Returns the schedule with the least noise that keeps the budget if every attempt of the job follows it."""
    plan = terms.plan
    grid = _make_grid(terms, steps)
    metrics_loss = None
    if plan.evaluations:
        # Releases with Gaussian noise add up to one such release. Without sampling, its two distributions are equal.
        metrics_multiplier = terms.allowance.part(plan.evaluation * plan.evaluations).noise_multiplier
        metrics_loss, _ = sampled_gaussian(grid, rate=1.0, multiplier=metrics_multiplier)

    def keeps_budget(multiplier: float) -> bool:
        # δ has to hold both for removing a unit and for adding one.
        for step_loss in sampled_gaussian(grid, rate, multiplier):
            job_loss = step_loss.self_compose(steps).self_compose(plan.trainings)
            if metrics_loss is not None:
                job_loss = job_loss.compose(metrics_loss)
            if job_loss.delta(terms.epsilon) > terms.delta * (1 - 2 * SLACK):
                return False
        return True

    return NoiseSchedule(rate, steps, _find_min_multiplier(keeps_budget))


@lru_cache(maxsize=64)
def _calibrate_to_first_attempt(terms: NoiseTerms, first: NoiseSchedule, rate: float, steps: int) -> float:
    """Returns a noise multiplier with which an attempt has no higher δ than the first one, at any ε."""
    if rate <= first.rate and steps <= first.steps:
        return first.multiplier
    grid = _make_grid(terms, first.steps)
    # At a large ε both δ are nearly zero, and rounding would decide. So each attempt gets its part of the slack.
    slack = terms.delta * SLACK / terms.plan.trainings
    max_deltas = [loss.deltas() + slack for loss in first.losses(grid)]

    def is_dominated_by_first(multiplier: float) -> bool:
        losses = NoiseSchedule(rate, steps, multiplier).losses(grid)
        return all((loss.deltas() <= limit).all() for loss, limit in zip(losses, max_deltas, strict=True))

    return _find_min_multiplier(is_dominated_by_first)


def _make_grid(terms: NoiseTerms, steps: int) -> Grid:
    return Grid.around(terms.epsilon, steps * terms.plan.trainings)


def _find_min_multiplier(is_enough: Callable[[float], bool]) -> float:
    """Returns the least noise multiplier that is enough, by bisection."""
    too_little = MIN_MULTIPLIER
    enough = 1.0
    while not is_enough(enough):
        too_little = enough
        enough = 4 * enough
        if enough > 1e9:
            raise UmbelError("spec.privacy.differentialPrivacy.accounting: PLD finds no noise for this job; use Renyi")
    while enough > too_little * (1 + PRECISION):
        middle = math.sqrt(too_little * enough)  # the geometric mean, since the precision is relative
        if is_enough(middle):
            enough = middle
        else:
            too_little = middle
    return enough
