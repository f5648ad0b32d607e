"""Compares a pool's population with what its job needs under ``maxParticipations``."""

import math
from collections.abc import Iterator

from umbel.aggregation.member_dp import deviation
from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.privacy.noise import MAX_PARTICIPATIONS, Noise
from umbel.privacy.rdp_accountant import BudgetPlan
from umbel.privacy.terms import NoiseTerms, noise_of
from umbel.rounds.members.selection import invitations
from umbel.rounds.return_rate import UNOBSERVED


def check_population(job: FederatedJob, population: int, drop_out: float) -> None:
    """Checks that the devices have enough participations for the job.

    Raises:
        CliError: The participations would run out even if no attempt is repeated.
    """
    terms = noise_of(job)
    if terms is None or terms.bound is None:
        return
    tasks = terms.rounds * _count_invited(job, population, 1 - drop_out) + terms.evaluations * _updates(job)
    if tasks > population * terms.bound:
        fault = f"{terms.bound} is too low for {population:,} devices: the rounds and evaluations have {tasks:,} tasks"
        enough = math.ceil(_count_tasks_with_reserve(job, terms, population, drop_out) / population)
        raise CliError(f"{MAX_PARTICIPATIONS}: {fault}; use {enough}, more devices, or fewer rounds or evaluations")


def describe_population(job: FederatedJob, population: int, drop_out: float) -> Iterator[str]:
    """Yields lines for a dry run: whether the population suffices, and which bound needs the least noise."""
    terms = noise_of(job)
    assert terms is not None, "the job has differential privacy"
    tasks = _count_tasks_with_reserve(job, terms, population, drop_out)
    lowest_bound = max(1, math.ceil(tasks / population))
    if terms.bound is not None:
        shortage = describe_shortage(job, population, drop_out)
        if shortage:
            yield f"  warning: {shortage}"
            return
        yield f"  {population:,} devices suffice: {_describe_need(tasks, terms.bound)}"
    if not terms.rounds:
        return
    best = min(terms, terms.with_bound(None), terms.with_bound(lowest_bound), key=_noise_multiplier)
    if best == terms:
        yield f"  no other maxParticipations needs less noise with {population:,} devices"
    else:
        setting = f"maxParticipations: {best.bound}" if best.bound else "removing maxParticipations"
        yield f"  {setting} would lower the noise multiplier to {_noise_multiplier(best):.4g}"


def describe_shortage(job: FederatedJob, population: int, drop_out: float) -> str:
    """Returns a warning if dropouts and repeats could use up the devices' participations; otherwise an empty text."""
    terms = noise_of(job) if job.spec.pool else None
    if terms is None or terms.bound is None:
        return ""
    tasks = _count_tasks_with_reserve(job, terms, population, drop_out)
    if tasks <= population * terms.bound:
        return ""
    remedy = f"{_describe_need(tasks, terms.bound)}, or maxParticipations: {math.ceil(tasks / population)}"
    return f"{population:,} devices may not suffice: {remedy}. Otherwise late rounds or evaluations can lack devices"


def _describe_need(tasks: int, bound: int) -> str:
    return f"with a reserve for dropouts and repeats, the job needs {math.ceil(tasks / bound):,}"


def _count_tasks_with_reserve(job: FederatedJob, terms: NoiseTerms, population: int, drop_out: float) -> int:
    """Allows for as many repeats as a job without a bound does, and for the dropouts that a new server expects."""
    attempts = BudgetPlan.of(terms.rounds, terms.evaluations)
    invited = _count_invited(job, population, min(UNOBSERVED, 1 - drop_out))
    return attempts.trainings * invited + attempts.evaluations * _updates(job)


def _count_invited(job: FederatedJob, population: int, return_rate: float) -> int:
    """Returns how many devices one attempt invites. Each uses up a participation, even if its update is not needed."""
    assert job.spec.pool is not None
    available = min(population, job.spec.pool.waiting)
    over_selection = job.spec.rounds.over_selection
    if over_selection is None:
        return invitations(_updates(job), return_rate, available)
    return min(math.ceil(_updates(job) * over_selection), available)


def _updates(job: FederatedJob) -> int:
    return job.spec.rounds.updates or 1


def _noise_multiplier(terms: NoiseTerms) -> float:
    return deviation(Noise(terms)) / terms.clip
