"""Reads the jobs of a comparison, and checks everything that can be checked before the first simulation."""

import math
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import yaml

from umbel.client import loader
from umbel.client.environment.job_modules import imports_from
from umbel.errors import CliError
from umbel.job import FederatedJob, JobError
from umbel.manifest.checks.consistency import released
from umbel.manifest.errors import Fault, nearest
from umbel.manifest.migration import migrate
from umbel.manifest.read import defaults_of, document, parse
from umbel.manifest.yaml_io import Dumper
from umbel.report.comparison import Target
from umbel.runner.simulated.sweep import Point, label, swept_manifest, swept_settings
from umbel.simulation.settings import BASELINES, SimulationPlan, baseline_of, prepare, read


@dataclass(frozen=True, slots=True)
class JobSource:
    """A job as the user gave it. If it was built in Python, its manifest is in ``text`` instead of at ``path``."""

    path: Path
    text: bytes | None = None


@dataclass(frozen=True, slots=True)
class PreparedJob:
    """A job of a comparison that is ready to be simulated.

    Attributes:
        text: Its manifest.
        plans: One plan for each seed.
        point: The values of the swept fields.
    """

    path: Path
    text: bytes
    job: FederatedJob
    plans: Sequence[SimulationPlan]
    point: Point


def read_baselines(text: str) -> list[str]:
    """Read names like ``central,local``. Raises CliError."""
    names = [name.strip() for name in text.split(",") if name.strip()]
    for name in names:
        if name not in BASELINES:
            raise CliError(f"--baselines: unknown baseline {name!r}; {nearest(name, list(BASELINES))}")
    return list(dict.fromkeys(names))


def read_jobs(
    sources: Sequence[JobSource],
    given: Mapping[str, Any],
    seeds: Sequence[int],
    baselines: Sequence[str],
    points: Sequence[Point],
    option: str = "--",
) -> dict[str, PreparedJob]:
    """Returns the variants by the names that tell them apart, and then the baselines of the first one.

    Raises JobError or CliError, whose text names the manifest.

    Args:
        given: Settings that override simulation.yaml.
        seeds: The seeds of all jobs. If it is empty, each job has its own.
        option: The prefix for names in error messages, as for `prepare`.
    """
    each = [{**given, "seed": seed} for seed in seeds] or [dict(given)]
    swept = [_read(source, each, points, option) for source in sources]
    jobs: dict[str, PreparedJob] = {}
    for name, variants in zip(_names_of(sources, [jobs[0].job.metadata.name for jobs in swept]), swept, strict=True):
        for variant in variants:
            _add(jobs, f"{name} {label(variant.point)}".strip(), variant)
    jobs = _evaluated_alike(jobs)
    name, first = next(iter(jobs.items()))
    for baseline in baselines:
        _add(jobs, f"{name}-{baseline}", replace(first, plans=[baseline_of(plan, baseline) for plan in first.plans]))
    return jobs


def _add(jobs: dict[str, PreparedJob], name: str, variant: PreparedJob) -> None:
    if name in jobs:
        raise CliError(f"two rows would be named {name!r}; rename a job, or list each value once")
    jobs[name] = variant


def _read(
    source: JobSource, each: Sequence[Mapping[str, Any]], points: Sequence[Point], option: str
) -> list[PreparedJob]:
    path = source.path
    folder = source.path.resolve().parent
    variants = []
    try:
        written = document(path, source.text)
        parse(written)
        beside = read(folder) if source.text is None else {}
        for point in points:
            manifest = swept_manifest(written, point)
            job = migrate(parse(manifest), defaults_of(path))  # as the folders of its runs will record
            plans = [prepare(job, beside, swept_settings(beside, given, point), option) for given in each]
            text = yaml.dump(manifest, Dumper=Dumper, sort_keys=False).encode() if point else source.text
            variants.append(PreparedJob(path, text or path.read_bytes(), job, plans, point))
    except JobError as error:
        if source.text is not None:
            raise
        raise JobError([Fault(_in(path, fault.field), fault.fault, fault.remedy) for fault in error.faults]) from None
    _check_different(variants)
    if any(variant.job.spec.app.program for variant in variants):
        raise CliError("an analysis or a program has no rounds to compare; use `umbel simulate`")
    for client in dict.fromkeys(variant.job.spec.app.reference for variant in variants):
        _check_loads(client, path)
    return variants


def _check_loads(client: str, path: Path) -> None:
    folder = str(path.resolve().parent)
    try:
        with imports_from(folder):
            loader.load_code(client, [folder])
    except loader.LoadError as error:
        raise CliError(f"{path}: {error}") from error


def _check_different(variants: Sequence[PreparedJob]) -> None:
    """Checks that every swept value changes the simulation. For example, rounds.updates has no effect beside a cohort.

    Raises:
        CliError: Two variants are the same simulation.
    """
    seen: dict[str, PreparedJob] = {}
    for variant in variants:
        plan = variant.plans[0]
        job = plan.job.model_dump(exclude={"spec": {"app": {"config"}}})
        configs = [plan.config.of(silo) for silo in plan.silos or [""]]
        first = seen.setdefault(repr((job, configs, plan.settings)), variant)
        if first is not variant:
            fault = f"{label(first.point)} and {label(variant.point)} are the same simulation"
            remedy = "list each value once, and remove settings that override it, like cohort or the silos' own config"
            raise CliError(f"sweep: {fault}; {remedy}")


def _evaluated_alike(jobs: Mapping[str, PreparedJob]) -> dict[str, PreparedJob]:
    """Gives jobs with the same clients the same evaluators: as many as any of them has, by the first one's seed."""
    groups: dict[Hashable, list[str]] = defaultdict(list)
    for name, prepared in jobs.items():
        if not prepared.job.spec.pool and not prepared.point.keys() & {"evaluators", "evaluatorSeed"}:
            groups[_clients(prepared.plans[0])].append(name)
    alike = dict(jobs)
    for group in groups.values():
        count = max(jobs[name].plans[0].evaluators for name in group)
        for name in group:
            pairs = zip(jobs[name].plans, jobs[group[0]].plans, strict=True)
            alike[name] = replace(
                jobs[name], plans=[_evaluated_by(plan, count, to.evaluator_seed) for plan, to in pairs]
            )
    return alike


def _evaluated_by(plan: SimulationPlan, count: int, seed: int) -> SimulationPlan:
    if (plan.evaluators, plan.evaluator_seed) == (count, seed):
        return plan
    settings = plan.settings.model_copy(update={"evaluators": count, "evaluator_seed": seed})
    return replace(plan, evaluators=count, settings=settings)


def _clients(plan: SimulationPlan) -> Hashable:
    return tuple(plan.silos.values()) or (plan.population, plan.dataset)


def evaluators_of(plan: SimulationPlan) -> Hashable:
    """Returns a value that is equal for plans whose models are evaluated on the same data."""
    if plan.job.spec.pool:  # evaluated by the devices that happen to be there
        return object()
    seed = plan.evaluator_seed if plan.evaluators < plan.population else None
    return _clients(plan), plan.evaluators, seed, plan.settings.test, frozenset((plan.settings.data or {}).items())


def _names_of(sources: Sequence[JobSource], jobs: Sequence[str]) -> Sequence[str]:
    files = [source.path.resolve() for source in sources]
    if any(source.text is not None for source in sources):
        return jobs if len(set(jobs)) == len(jobs) else [f"{name}-{n}" for n, name in enumerate(jobs, 1)]
    for number, source in enumerate(sources):
        if files[number] in files[:number]:
            raise CliError(f"{source.path}: is specified twice; specify each manifest once")
    return names(jobs, files)


def _in(path: Path, field: str) -> str:
    return field if field == str(path) else f"{path}: {field}"


def names(jobs: Sequence[str], files: Sequence[Path]) -> Sequence[str]:
    """Returns the names of the jobs. If two are the same, the names of the files are returned, with as many folders as
    tell them apart."""
    return next(found for found in (jobs, *_file_names(files)) if len(set(found)) == len(found))


def _file_names(files: Sequence[Path]) -> Iterator[Sequence[str]]:
    for folders in range(max(len(path.parts) for path in files) - 1):
        yield ["/".join(path.with_suffix("").parts[1:][-folders - 1 :]) for path in files]
    yield ["/".join(path.parts[1:]) for path in files]  # a.yaml and a.yml in one folder


def read_target(text: str, jobs: Sequence[FederatedJob]) -> Target:
    """Read a target like ``accuracy=0.8``. Raises CliError."""
    name, _, number = (part.strip() for part in text.partition("="))
    try:
        value = float(number)
    except ValueError:
        value = math.nan
    if not name or not math.isfinite(value):
        raise CliError(f"--target: {text!r} is not a metric and a number; use a value like accuracy=0.8")
    declared = [released(job.spec) for job in jobs]
    metrics = [of[name] for of in declared if name in of]
    if not metrics:
        known = list(dict.fromkeys(metric for of in declared for metric in of))
        raise CliError(f"--target: no job has a metric {name!r} in spec.metrics; {nearest(name, known)}")
    low = min(metric.range[0] for metric in metrics)
    high = max(metric.range[1] for metric in metrics)
    if not low <= value <= high:
        raise CliError(f"--target: {name} cannot be {value:g}; its range in spec.metrics is {low:g} to {high:g}")
    directions = {metric.direction for metric in metrics} - {0}
    if len(directions) > 1:
        raise CliError(f"--target: the jobs disagree on which values of {name} are better; correct spec.metrics")
    return Target(name, value, lower=directions == {-1})
