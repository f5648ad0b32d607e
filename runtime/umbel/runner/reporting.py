"""Writes the report of a run from the files in its directory."""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from umbel.common.contracts.subgroup_levels import describe_subgroups
from umbel.errors import CliError
from umbel.job import FederatedJob, load, resolve
from umbel.manifest.preparation import KEPT
from umbel.manifest.resolve import longest_round_seconds
from umbel.manifest.yaml_io import scalar
from umbel.report import page as report_page
from umbel.report import records
from umbel.report.energy.settings import read
from umbel.report.notebook import embedded
from umbel.report.scaling import Scaling, scaling_of
from umbel.report.units import in_seconds
from umbel.runner import datasets, final_rows, program_results
from umbel.runner.directory import RunDirectory
from umbel.runner.model_records import read_model_record
from umbel.simulation.settings import SimulationPlan, prepare
from umbel.simulation.settings import read as read_settings
from umbel.status import silos as silo_rows
from umbel.status.decoder import without_silos
from umbel.status.warnings import RESUMED, SILO_PROBLEM, CodedWarning

DIGITS = 16  # how many digits of a digest are shown
BY_CLASS = "determined by the strategy class"


def write_report(run: RunDirectory, out: Path | None = None, energy: Path | None = None) -> Path:
    """Writes the run's report, and returns its path.

    Args:
        energy: A file with energy assumptions, to use instead of the run's own.

    Raises:
        CliError: The report cannot be written.
        JobError: The assumptions are invalid.
    """
    job = load(run.job)
    if job.spec.app.program:
        return program_results.write_page(run, job, out or run.report)
    return save(read_report(run, job, energy), out or run.report)


def for_notebook(run: RunDirectory) -> str:
    """Returns the results in a run's report, as a fragment of HTML."""
    job = load(run.job)
    if job.spec.app.program:
        return embedded(program_results.render(run, job))
    return embedded(report_page.render(read_report(run, job, None), only_results=True))


def all_warnings(run: RunDirectory) -> list[str]:
    """Returns the texts of `find_warnings`."""
    return _list_texts(find_warnings(run))


def find_warnings(run: RunDirectory) -> Iterator[CodedWarning]:
    """Yields the warnings about a run's data, its training and its silos. A text is repeated for each of its codes."""
    yield from _job_warnings(run)
    for text in silo_rows.warnings(final_rows.read(run), final_rows.advice(run)):
        yield CodedWarning(SILO_PROBLEM, text)


def _job_warnings(run: RunDirectory) -> Iterator[CodedWarning]:
    facts = run.facts
    yield from (CodedWarning("DataMixed", text) for text in datasets.mix_warnings(facts.mixed))
    for text in facts.warnings:
        yield from (CodedWarning(code, text) for code in facts.warning_codes.get(text, [""]))
    if facts.output_error:
        yield CodedWarning("OutputFailed", facts.output_error)


def _list_texts(warnings: Iterable[CodedWarning]) -> list[str]:
    return list(dict.fromkeys(warning.text for warning in warnings))


def read_report(run: RunDirectory, job: FederatedJob, energy: Path | None) -> report_page.Report:
    """Collects what the report of a training shows."""
    plan = prepare(job, read_settings(run.path), {}) if run.simulation.exists() else None
    job = plan.job if plan else resolve(job)
    described = dict(settings(job))
    if plan:
        described.update(simulated(plan))
    if run.baseline.exists():
        described[report_page.MODE] = f"baseline {run.baseline.read_text()}"
    described.update(_files(run, job, plan))
    described.update(_origin(run))
    return report_page.Report(
        job=job.metadata.name,
        outcome=run.facts.outcome,
        reason=without_silos(run.facts.reason) + (f": {RESUMED.text}" if run.facts.resumed else ""),
        total=job.spec.round_cap,
        settings=described,
        records=records.read(run.history),
        initial=records.read_initial(run.initial_evaluation),
        energy=read(energy or run.energy),
        scaling=scaling(run, job),
        measured_kwh=run.measured_kwh,
        silos=final_rows.read(run),
        advice=final_rows.advice(run),
        has_model=run.model.exists(),
        model_record=read_model_record(run),
        warnings=_list_texts(_job_warnings(run)),
    )


def scaling(run: RunDirectory, job: FederatedJob) -> Scaling:
    file = run.server_state / KEPT
    return scaling_of(job, file.read_text("utf-8") if file.exists() else None)


def save(report: report_page.Report, target: Path) -> Path:
    """Returns the path of the report. Raises CliError if it cannot be written."""
    try:
        target.write_text(report_page.render(report), "utf-8")
    except OSError as error:
        raise CliError(f"{target} cannot be written: {error.strerror}; choose another path with --out") from error
    return target


def _files(run: RunDirectory, job: FederatedJob, plan: SimulationPlan | None) -> dict[str, str]:
    if plan and not plan.silos:
        return {f"data of {name}": path for name, path in (plan.settings.data or {}).items()}
    paths = (plan.settings.data or {}) if plan else run.facts.data
    return {f"data of {silo}": file for silo, file in datasets.by_silo(job, paths, run.facts.remote).items()}


def _origin(run: RunDirectory) -> Iterator[tuple[str, str]]:
    """Yields what somebody needs besides the settings to get the same result."""
    if run.facts.partitions:
        yield "partition digest", ", ".join(digest[:DIGITS] for digest in run.facts.partitions)
    if run.facts.versions:
        shown = {"python", "umbel", "numpy", *_read_requirements(Path(run.facts.source))}
        versions = [f"{name} {version}" for name, version in run.facts.versions.items() if name.lower() in shown]
        others = " (other installed frameworks are in run.json)" * (len(versions) < len(run.facts.versions))
        yield "versions", ", ".join(versions) + others


def _read_requirements(folder: Path) -> list[str]:
    """Returns the names of the packages that a job asks for."""
    try:
        return re.findall(r"^\s*([\w.-]+)", (folder / "requirements.txt").read_text("utf-8", "replace").lower(), re.M)
    except OSError:
        return []


def settings(job: FederatedJob) -> Iterator[tuple[str, str]]:
    """Yields the names and values of the settings that explain the curves."""
    spec = job.spec
    yield ("script", spec.app.command.line) if spec.app.command else ("client", spec.app.client)
    if spec.app.config:
        yield "config", ", ".join(f"{name} {scalar(value)}" for name, value in spec.app.config.items())
    own = [silo.name for silo in spec.silos if silo.config]
    if own:  # only the names: their values are not published
        yield "silos with their own config", ", ".join(own)
    yield "seed", "not set; each silo trained with a secret one" if spec.has_secret_seeds else str(spec.seed)
    if spec.only_evaluates:
        yield "silos", str(len(spec.silos))
    else:
        yield from _training_settings(job)
    if spec.results.subgroups:
        yield "subgroups", describe_subgroups(spec.results.subgroups)
    privacy = spec.privacy
    yield (
        "privacy threshold",
        f"{privacy.min_cohort} {'devices' if spec.pool else 'silos'} and {privacy.min_examples} examples",
    )
    if privacy.secure_aggregation:
        yield report_page.SECURE_AGGREGATION, privacy.secure_aggregation
    noise = privacy.differential_privacy
    if noise:
        budget = f"ε {noise.epsilon:g} at δ {noise.delta:g}, clipped to {noise.clip:g}"
        if noise.max_participations:
            budget += f", with maxParticipations {noise.max_participations}"
        yield "differential privacy", f"for each {noise.unit.lower()}: at most {budget}"


def _training_settings(job: FederatedJob) -> Iterator[tuple[str, str]]:
    spec = job.spec
    rounds = spec.rounds
    parameters = ", ".join(f"{name} {value}" for name, value in spec.strategy.parameters.items())
    yield "strategy", f"{spec.strategy.name} ({parameters})" if parameters else spec.strategy.name
    yield "weighting", "by spec.strategy.weights" if spec.strategy.weights else spec.strategy.weighting or BY_CLASS
    if spec.compression.updates != "None":
        yield "update compression", spec.compression.updates
    yield "silos", str(len(spec.silos or ()))
    if spec.pool or rounds.mode == "Buffered":
        yield report_page.MODE, f"{rounds.mode}, with a device pool" if spec.pool else rounds.mode
    yield "updates per round", f"{rounds.updates} requested, {rounds.quorum} required"
    yield (
        "round",
        f"timeout {in_seconds(longest_round_seconds(spec))}, grace period {in_seconds(rounds.grace_seconds or 0)}",
    )
    yield "partial updates", rounds.partial_updates or BY_CLASS
    every = spec.evaluation.every_rounds
    yield "evaluation", "never" if not every else "every round" if every == 1 else f"every {every} rounds"


def simulated(plan: SimulationPlan) -> Iterator[tuple[str, str]]:
    """Yields the settings of a simulation. They replace those of the same name."""
    device = plan.device
    yield "silos", f"{plan.population:,} virtual clients, of which {plan.evaluators:,} evaluate"
    if plan.job.spec.privacy.differential_privacy:
        yield "noise", "from the job's seed: this model is NOT private"
    if level := plan.job.spec.privacy.secure_aggregation:
        yield report_page.SECURE_AGGREGATION, f"{level}, simulated without masks"
    if not plan.silos:
        yield "datasets", plan.dataset
    if plan.typical_seconds:
        spread = f"the median of {len(plan.trace.seconds):,} in a trace" if plan.trace else f"spread {device.spread}"
        work = f"an epoch over {device.examples:g} examples" if device.examples else "a training task"
        yield "devices", f"{in_seconds(plan.typical_seconds)} for {work}, {spread}; {device.drop_out:.0%} drop out"
        if device.examples:
            yield "epochs in virtual time", str(plan.epochs(""))
    if plan.settings.test:
        yield "central test set", plan.settings.test
