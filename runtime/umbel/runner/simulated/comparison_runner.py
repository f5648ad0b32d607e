"""Runs the simulations of a comparison, for `umbel compare` and `umbel.compare`, and writes its page."""

import dataclasses
import json
import re
from collections.abc import Callable, Mapping
from pathlib import Path

from umbel.aggregation.gains import Gain, GainTotal, add_gains, compute_gains
from umbel.common.contracts import job_states
from umbel.common.contracts.gain_baselines import ALONE, BEST_ALONE, MIN_NAMED_SILOS, name_gain
from umbel.common.files import replace
from umbel.errors import CliError
from umbel.manifest.checks.consistency import released
from umbel.report import compare_page, records
from umbel.report.compare_page import PAGE, TABLES
from umbel.report.comparison import ComparedRun, Target, Variant
from umbel.report.energy import settings as energy
from umbel.runner.directory import RunDirectory, fresh_path
from umbel.runner.reporting import all_warnings
from umbel.runner.simulated.compare_jobs import PreparedJob, evaluators_of
from umbel.runner.simulated.simulation import SimulationResult
from umbel.runner.simulated.simulation_checks import check_plan
from umbel.simulation.clients import ClientError
from umbel.simulation.scripted_silos import refuse_settings
from umbel.simulation.settings import SimulationPlan
from umbel.simulation.sites import MOST_SILOS

LONGEST_NAME = 100  # characters of a folder's name

Measured = Mapping[str, Mapping[str, float]]  # by client and metric
Simulate = Callable[[RunDirectory, SimulationPlan, str], SimulationResult]  # the text is the simulation's title


class ComparisonRunner:
    """The runner of a comparison. It simulates the jobs, and rewrites the page after each simulation. Raises CliError.

    Args:
        out: The comparison's folder.
        local: Whether the clients train on this machine, as for `check_plan`.
    """

    def __init__(
        self, jobs: Mapping[str, PreparedJob], target: Target | None, out: Path | None, *, local: bool
    ) -> None:
        for prepared in jobs.values():
            plan = prepared.plans[0]
            check_plan(plan, local=local)
            if plan.job.spec.app.script:
                try:
                    refuse_settings(plan, spread=not local)
                except ClientError as error:
                    raise CliError(str(error)) from None
        self._jobs = jobs
        self._has_baseline = any(prepared.plans[0].baseline for prepared in jobs.values())
        self._federated: Measured = {}  # of the first job, from which the baselines are made, with the latest seed
        self.target = target
        self.folder = _folder(out)
        self.variants = [
            Variant(
                name,
                list(released(prepared.job.spec)),
                evaluators=evaluators_of(prepared.plans[0]),
                test_silos=prepared.job.spec.test_silos,
            )
            for name, prepared in jobs.items()
        ]
        self.wanted = sum(len(prepared.plans) for prepared in jobs.values())

    def run(self, simulate: Simulate) -> bool:
        """Simulate all jobs with one seed before the next seed, so that a stopped comparison has equally many of each.

        Returns False if it was stopped.
        """
        try:
            return all(
                self._simulate(number, plan, simulate)
                for plans in zip(*(prepared.plans for prepared in self._jobs.values()), strict=True)
                for number, plan in enumerate(plans)
            )
        except KeyboardInterrupt:  # outside the rounds of a simulation
            return False

    def _simulate(self, number: int, plan: SimulationPlan, simulate: Simulate) -> bool:
        variant = self.variants[number]
        seed = plan.job.spec.seed
        prepared = self._jobs[variant.name]
        name = variant.name
        if prepared.point:  # a value may have any characters
            name = re.sub(r"[^\w=.-]+", "_", f"{number + 1}-{name}", flags=re.ASCII)[:LONGEST_NAME]
        run = RunDirectory.create(self.folder / name / f"seed-{seed}", prepared.path, {}, text=prepared.text)
        spec = plan.job.spec
        repeatable = not spec.privacy.differential_privacy  # each evaluation would spend budget
        plan = dataclasses.replace(
            plan,
            by_site=self._has_baseline and repeatable and 0 < len(plan.silos) <= MOST_SILOS,
            seeks_best_round=repeatable and plan.baseline == "local",
        )
        ended = simulate(run, plan, f"{variant.name}, seed {seed}")
        if ended.outcome == job_states.STOPPED:
            return False
        if number == 0:
            self._federated = ended.measured if ended.outcome == job_states.COMPLETE else {}
        failure = ended.reason if ended.outcome == job_states.FAILED else ""
        report = run.report.relative_to(self.folder).as_posix()
        found = records.read(run.history)
        variant.runs.append(
            ComparedRun(
                seed=seed,
                records=found,
                report=report,
                failure=failure,
                energy=energy.read(run.energy),
                baseline=plan.baseline,
                sites=ended.sites,
                warnings=all_warnings(run),
                initial=records.read_initial(run.initial_evaluation),
                gains=_compute_local_gains(plan, self._federated, ended) if plan.baseline == "local" else (),
            )
        )
        results = (self.variants, self.target, self.wanted)
        tables = dataclasses.asdict(compare_page.ComparisonTables.of(*results))
        replace(self.folder / TABLES, json.dumps(tables).encode())
        replace(self.folder / PAGE, compare_page.render(*results).encode())
        return True


def _compute_local_gains(plan: SimulationPlan, federated: Measured, alone: SimulationResult) -> list[Gain]:
    """Returns the gains over the last and the best round of the clients that have trained alone."""
    spec = plan.job.spec
    if spec.privacy.differential_privacy:  # a client then measures only with noise
        return []
    directions = {metric.name: metric.direction for metric in spec.metrics}
    best = {client: extremes.select_best(directions) for client, extremes in alone.extremes.items()}
    over_last = _compare_clients(plan, federated, ALONE, alone.measured)
    if spec.rounds.stop_when.metric is not None:
        reason = "rounds.stopWhen ends only the federation, so the baseline trains for longer and may overfit"
        over_last = [{"baseline": ALONE, "metric": name, "silos": 0, "reason": reason} for name in directions]
    return over_last + _compare_clients(plan, federated, BEST_ALONE, best)


def _compare_clients(plan: SimulationPlan, federated: Measured, baseline: str, values: Measured) -> list[Gain]:
    """Returns the gains over one baseline. Two clients are enough, since one user has all their data."""
    ranges = {metric.name: metric.range for metric in plan.job.spec.metrics}
    directions = {metric.name: metric.direction for metric in plan.job.spec.metrics}
    totals: dict[str, GainTotal] = {}
    for client in federated.keys() & values.keys():
        baselines = {name_gain(baseline, name): value for name, value in values[client].items()}
        add_gains(totals, compute_gains(federated[client], baselines, ranges, directions))
    return [
        {"baseline": baseline, "metric": name, **total.summarize(direction)}
        for name, direction in directions.items()
        if (total := totals.get(name_gain(baseline, name), GainTotal())).silos >= MIN_NAMED_SILOS
    ]


def _folder(out: Path | None) -> Path:
    """Make the folder of the comparison. Raises CliError if it is not empty or cannot be made."""
    if out is None:
        return fresh_path("compare").resolve()
    try:
        out.mkdir(parents=True, exist_ok=True, mode=0o700)
        if any(out.iterdir()):
            raise CliError(f"{out} is not empty; specify a new directory with --out")
    except OSError as error:
        raise CliError(f"{out} cannot be created: {error.strerror}; choose another path with --out") from error
    return out.resolve()
