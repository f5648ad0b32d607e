"""`umbel.run`, `umbel.simulate` and `umbel.compare`: run jobs from a notebook or script."""

import os
import sys
import warnings
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from safetensors.numpy import load_file

from umbel.client.loader import importing
from umbel.common.contracts import job_states
from umbel.common.job_folder import manifest_path
from umbel.errors import CliError
from umbel.export.folder import export_model
from umbel.job import FederatedJob, load, resolve
from umbel.manifest.built import Job
from umbel.manifest.fields.app import App
from umbel.manifest.stored import warn_of_changes
from umbel.report import comparison, notebook, records
from umbel.report.by_silo import shown_records
from umbel.report.compare_page import PAGE
from umbel.report.gains import gains_in
from umbel.report.validation.estimates import list_estimates
from umbel.runner import datasets, final_rows, program_results, reporting, tables
from umbel.runner.background import in_background
from umbel.runner.directory import RunDirectory, fresh_path
from umbel.runner.forking import servers
from umbel.runner.local import opening_lines, run_job, write_results
from umbel.runner.model_records import read_model_record
from umbel.runner.planning import option_checks
from umbel.runner.progress import PlainPresenter, ProgramPresenter, QuietPresenter
from umbel.runner.simulated.compare_jobs import JobSource, PreparedJob, read_baselines, read_jobs, read_target
from umbel.runner.simulated.comparison_runner import ComparisonRunner
from umbel.runner.simulated.program_simulation import simulate_program, table_paths
from umbel.runner.simulated.simulation import SimulationResult
from umbel.runner.simulated.simulation import simulate as run_simulation
from umbel.runner.simulated.simulation_checks import check_plan
from umbel.runner.simulated.sweep import points
from umbel.simulation.executors.machines import Machines, chosen
from umbel.simulation.settings import SimulationPlan, plain, prepare, read
from umbel.status.decoder import find_failure_code
from umbel.tensors.layout import Array


@dataclass(frozen=True)
class Run:
    """The result of `umbel.run`, `umbel.simulate` or `SubmittedJob.wait`. A notebook displays it.

    Attributes:
        outcome: ``Complete``, ``Failed`` or ``Stopped``.
        reason: Why the job ended.
        path: The run's directory, which has the model as ``model.safetensors``.

    Example:
        With the ``client.py`` of `umbel.Client`:

        >>> run = umbel.simulate(umbel.Job("client:app", rounds=2), out="first", quiet=True)
        >>> [(row["round"], row["committed"]) for row in run.history]
        [(1, True), (2, True)]
        >>> run.report.name
        'report.html'
    """

    outcome: str
    reason: str
    path: Path

    def __post_init__(self) -> None:
        object.__setattr__(self, "path", Path(self.path))  # callers may pass a string

    @property
    def code(self) -> str:
        """The [failure code](failure-codes.md) with which the job has failed; empty if there is none."""
        code = find_failure_code(self.reason)
        return code.name if code else ""

    @property
    def history(self) -> list[dict[str, Any]]:
        """One row for each round, for `pandas.DataFrame`. A metric that was not measured is missing. A metric that
        has the name of another column gets a prefix, as in ``metric round``."""
        return [_row(record) for record in records.read(RunDirectory.open(self.path).history)]

    @property
    def initial_metrics(self) -> dict[str, float]:
        """The metrics of the initial model, named as in `history`; empty unless the job has evaluated it."""
        run = RunDirectory.open(self.path)
        # A job without rounds has that evaluation as its history.
        evaluations = records.read(run.initial_evaluation) or records.read(run.history)
        return next((dict(records.labelled(record)) for record in evaluations if record.round == 0), {})

    @property
    def estimates(self) -> list[dict[str, Any]]:
        """The results of an evaluation job, or of a training's last model in its test silos, for `pandas.DataFrame`.

        The rows are those of ``estimates.csv``: ``metric``, ``statistic``, ``subgroup``, ``examples``, ``value``, and
        the 95 % interval from ``low`` to ``high``, which are None if there is none. ``examples`` is None in the
        subgroups of a metric that lacks some values.
        """
        evaluations = shown_records(records.read(RunDirectory.open(self.path).history))
        return [estimate._asdict() for record in evaluations[-1:] for estimate in list_estimates(record)]

    @property
    def gains(self) -> list[dict[str, Any]]:
        """The result of ``spec.results.compareWith``: a row for each ``baseline`` and ``metric``; empty without it.

        ``difference`` is the last model's value less the baseline's, as a mean over ``silos`` silos. ``low`` and
        ``high`` are the ends of its 95 % interval. ``better`` counts the silos that have improved, if the metric has a
        ``direction``, which is Higher or Lower. A row without a comparison has 0 ``silos`` and a ``reason`` instead.
        """
        return gains_in(read_model_record(RunDirectory.open(self.path)))

    @property
    def model(self) -> dict[str, Array]:
        """The arrays of the last committed model, by name; empty if there is none."""
        file = RunDirectory.open(self.path).model
        return dict(load_file(file)) if file.exists() else {}

    @property
    def result(self) -> dict[str, Any]:
        """What an analysis or a program has returned, as in result.json; empty if there is nothing."""
        return program_results.read(RunDirectory.open(self.path))

    @property
    def tables(self) -> dict[str, Any]:
        """The tables of an analysis as DataFrames, by name; empty if there are none."""
        directory = RunDirectory.open(self.path)
        if not directory.result.exists() or not program_results.is_analysis(load(directory.job)):
            return {}
        from umbel.analytics.report import frames  # needs pandas

        return frames(self.result)

    @property
    def report(self) -> Path:
        """The path of the run's report, a page of HTML."""
        return RunDirectory.open(self.path).report

    @property
    def output_error(self) -> str:
        """Why the upload to ``spec.model.output.uri`` has failed, although the job is Complete; otherwise empty."""
        return RunDirectory.open(self.path).facts.output_error

    @property
    def warnings(self) -> list[str]:
        """What did not go as asked, although the job may be Complete."""
        return reporting.all_warnings(RunDirectory.open(self.path))

    def export(
        self,
        folder: str | Path,
        *,
        best: bool = False,
        merge: bool = False,
        model: str | Path | None = None,
        state_dict: bool = False,
    ) -> Path:
        """Writes the model as a folder that loads without Umbel, as `umbel export` does, and returns its path.

        The job's code builds the model in a child process. After `umbel.attach`, it has to be in the working directory.

        Args:
            folder: A new or an empty folder.
            best: Whether to take the model that ``spec.model.keep`` has kept, and not the last one.
            merge: Whether to fold an adapter of peft into its base.
            model: A silo's own file, for a job with private parameters.
            state_dict: Whether to write a torch module's plain ``state_dict`` instead of its library's format.

        Raises:
            UmbelError: The code no longer makes this model, or the folder is not empty. Nothing is written then.
        """
        check_not_importing("Run.export")
        saved = export_model(
            self.path, Path(folder), model=Path(model) if model else None, best=best, merge=merge, state_dict=state_dict
        )
        for warning in saved.warnings:
            warnings.warn(warning, stacklevel=2)
        return Path(folder)

    def _repr_html_(self) -> str:
        return reporting.for_notebook(RunDirectory.open(self.path))


@dataclass(frozen=True)
class Comparison:
    """The result of `umbel.compare`. A notebook displays its tables and curves.

    Attributes:
        outcome: ``Complete``, ``Stopped``, or ``Failed`` if a simulation has failed.
        path: The comparison's directory.
        rows: A row for each simulation that has ended, for `pandas.DataFrame`. It has the job, the swept values, the
            seed, the outcome, and the columns of `umbel compare` in seconds, bytes and grams.
        runs: The simulations, in the order of the rows.

    Example:
        With the ``client.py`` of `umbel.Client`:

        >>> comparison = umbel.compare(umbel.Job("client:app", rounds=1), seeds=2, quiet=True)
        >>> [(row["seed"], row["outcome"]) for row in comparison.rows]
        [(1, 'Complete'), (2, 'Complete')]
    """

    outcome: str
    path: Path
    rows: list[dict[str, Any]]
    runs: list[Run]

    @property
    def report(self) -> Path:
        """The path of the comparison's report, a page of HTML."""
        return self.path / PAGE

    def _repr_html_(self) -> str | None:
        return notebook.embedded(self.report.read_text("utf-8")) if self.report.exists() else None


def run(
    job: str | Path | Job,
    *,
    data: Mapping[str, str | Path] | None = None,
    table: Mapping[str, Any] | None = None,
    out: str | Path | None = None,
    quiet: bool = False,
) -> Run:
    """Runs a job on this machine with a real server and a process for each silo, as the command `umbel run` does.

    Ctrl-C stops the processes, and the result has the rounds so far.

    Args:
        job: The path of a manifest or of a folder with a job.yaml, or a `Job`.
        data: The path of each dataset that has one, by the dataset's name.
        table: How the tables of all silos are read, such as ``{"names": ["age", "sex"]}``.
        out: The directory for the results. By default, a new one is made.
        quiet: Whether to leave out the lines that show the progress.

    Raises:
        UmbelError: The job or an argument is invalid. The text has one line for each fault.

    Example:
        With the ``client.py`` of `umbel.Client`:

        >>> run = umbel.run(umbel.Job("client:app", rounds=2), quiet=True)
        >>> run.outcome, run.model["mean"].tolist()
        ('Complete', [3.0])
    """
    check_not_importing("umbel.run")
    loaded, manifest, text = open_job(job)
    loaded = option_checks.with_defaults(loaded)
    paths = {name: Path(path) for name, path in (data or {}).items()}
    option_checks.check_datasets(paths, loaded, "data")
    if text is None:
        paths = option_checks.with_declared(paths, manifest, loaded)
    datasets.check_complete(loaded, paths, "data={{{!r}: PATH}}")
    settings = tables.for_all(loaded, table)
    servers.wanted()  # a wrong UMBEL_FORK is reported before anything is written
    directory = RunDirectory.create(_path(out, loaded), manifest, paths, text=text, tables=settings)
    directory.facts.mixed = datasets.mixed_in(loaded, paths, data or {})
    presenter = QuietPresenter() if quiet else ProgramPresenter() if loaded.spec.app.program else PlainPresenter()
    if not quiet:
        for line in opening_lines(directory, loaded):
            print(line)
    with directory.held():
        ended = run_job(directory, loaded, presenter, supervise=in_background)
        write_results(directory, ended)
        if ended.outcome == "Misconfigured":
            raise CliError(f"{ended.reason} (see {directory.server_log})")
    for warning in final_rows.warnings(directory):
        QuietPresenter().note(warning)
    if directory.facts.output_error:
        QuietPresenter().note(f"warning: {directory.facts.output_error}")
    return Run(ended.outcome, ended.reason, directory.path)


def simulate(
    job: str | Path | Job,
    *,
    workers: int = 1,
    engine: str | None = None,
    table: Mapping[str, Any] | None = None,
    out: str | Path | None = None,
    quiet: bool = False,
    **settings: Any,
) -> Run:
    """Simulates a job with virtual clients, as the command `umbel simulate` does.

    Ctrl-C stops the simulation, and the result has the rounds so far.

    Args:
        job: The path of a manifest or of a folder with a job.yaml, or a `Job`.
        workers: The number of processes that train.
        engine: A Dask cluster that trains instead of this machine, as ``dask://host:port`` of its scheduler.
        table: How the tables of all silos are read, such as ``{"names": ["age", "sex"]}``.
        out: The directory for the results. By default, a new one is made.
        quiet: Whether to leave out the lines that show the progress.
        settings: Fields of simulation.yaml, such as ``population``, ``cohort``, ``dataset``, ``data``, ``seed`` and
            ``device``. They override the file beside the manifest.

    Raises:
        UmbelError: The job or an argument is invalid. The text has one line for each fault.

    Example:
        With the ``client.py`` of `umbel.Client`, which finds the mean of three silos' values:

        >>> run = umbel.simulate(umbel.Job("client:app", rounds=2), quiet=True)
        >>> run.outcome, run.model["mean"].tolist()
        ('Complete', [3.0])
    """
    check_not_importing("umbel.simulate")
    loaded, manifest, text = open_job(job)
    machines = _machines(workers, engine)
    beside = read(manifest.resolve().parent) if text is None else {}
    reading = tables.for_all(loaded, table)
    if loaded.spec.app.program:
        loaded = resolve(loaded)
        paths = table_paths(loaded, beside, settings, machines)
        directory = RunDirectory.create(_path(out, loaded), manifest, paths, text=text, tables=reading)
        simulate_program(directory, loaded, quiet=quiet)
        return Run(directory.facts.outcome, directory.facts.reason, directory.path)
    plan = prepare(loaded, tables.for_simulation(beside, reading), settings, option="")
    check_plan(plan, local=not machines.dask)
    directory = RunDirectory.create(_path(out, loaded), manifest, {}, text=text)
    if not quiet and plan.silos:
        for line in datasets.lines(plan.job, plan.settings.data or {}):
            print(line)
    with directory.held():
        ended = run_simulation(directory, plan, QuietPresenter() if quiet else PlainPresenter(), machines)
    return Run(ended.outcome, ended.reason, directory.path)


def compare(
    jobs: str | Path | Job | Sequence[str | Path | Job],
    *,
    sweep: Mapping[str, Iterable[Any]] | None = None,
    seeds: int | Iterable[int] = 1,
    target: str | None = None,
    baselines: str | Sequence[str] = (),
    workers: int = 1,
    engine: str | None = None,
    out: str | Path | None = None,
    quiet: bool = False,
    **settings: Any,
) -> Comparison:
    """Simulates one or several jobs and compares them, as the command `umbel compare` does.

    Args:
        jobs: The path of a manifest or of a folder with a job.yaml, a `Job`, or a list of these.
        sweep: Lists of values for fields of the manifest's ``spec`` or of simulation.yaml, such as
            ``{"app.config.epochs": [1, 5]}``. Each job is simulated with every combination.
        seeds: A list of seeds, or their number: 3 means the seeds 1, 2 and 3. With 1, each job keeps its own seed.
        target: A value of a metric, such as ``"accuracy=0.8"``. The comparison shows what each job needs to reach it.
        baselines: What to simulate besides: ``"central"`` trains on all data in one place, and ``"local"`` lets each
            client train alone.
        workers: The number of processes that train.
        engine: A Dask cluster that trains instead of this machine, as ``dask://host:port`` of its scheduler.
        out: The directory for the results. By default, a new one is made.
        quiet: Whether to leave out the lines that show the progress.
        settings: Fields of simulation.yaml, as for `simulate`.

    Raises:
        UmbelError: The job or an argument is invalid. The text has one line for each fault.

    Example:
        With the ``client.py`` of `umbel.Client`:

        >>> job = umbel.Job("client:app", rounds=1, config={"rate": 1.0})
        >>> comparison = umbel.compare(job, sweep={"app.config.rate": [0.5, 1.0]}, quiet=True)
        >>> [run.model["mean"].tolist() for run in comparison.runs]
        [[1.5], [3.0]]
    """
    check_not_importing("umbel.compare")
    machines = _machines(workers, engine)
    reported_faults = set[str]()
    others = read_baselines(baselines if isinstance(baselines, str) else ",".join(baselines))
    prepared = read_jobs(_sources(jobs), settings, _seeds(seeds, settings), others, points(sweep or {}), option="")
    goal = None if target is None else read_target(str(target), [entry.job for entry in prepared.values()])

    def simulate_one(directory: RunDirectory, plan: SimulationPlan, title: str) -> SimulationResult:
        if not quiet:
            print(title, flush=True)
        with directory.held():
            return run_simulation(
                directory, plan, QuietPresenter() if quiet else PlainPresenter(), machines, reported_faults
            )

    comparing = ComparisonRunner(prepared, goal, Path(out) if out else None, local=not machines.dask)
    complete = comparing.run(simulate_one)
    for caveat in comparison.caveats(comparing.variants):
        warnings.warn(caveat, stacklevel=2)
    return _compared(comparing, prepared, complete)


def _sources(jobs: str | Path | Job | Sequence[str | Path | Job]) -> list[JobSource]:
    listed = list(jobs) if isinstance(jobs, Iterable) and not isinstance(jobs, str) else [jobs]
    if not listed:
        raise CliError("jobs: is empty; pass at least one manifest path or umbel.Job")
    return [JobSource(*open_job(job)[1:]) if isinstance(job, Job) else JobSource(_manifest(job)) for job in listed]


def _seeds(seeds: int | Iterable[int], settings: Mapping[str, Any]) -> Sequence[int]:
    """Returns no seeds if each job keeps its own."""
    given = plain(seeds)
    if given == 1:
        return ()
    listed = list(range(1, given + 1)) if isinstance(given, int) else given
    if not isinstance(listed, list) or not listed or any(listed.count(seed) > 1 for seed in listed):
        raise CliError(f"seeds: {seeds!r} must be a positive integer or a list of distinct seeds")
    if settings.get("seed") is not None:
        raise CliError("seed: gives all simulations the same seed; omit it, or omit seeds")
    return listed


def _compared(comparing: ComparisonRunner, jobs: Mapping[str, PreparedJob], complete: bool) -> Comparison:
    rows = []
    runs = []
    for variant in comparing.variants:
        for one in variant.runs:
            directory = RunDirectory.open((comparing.folder / one.report).parent)
            runs.append(Run(directory.facts.outcome, directory.facts.reason, directory.path))
            about = {"job": variant.name, **jobs[variant.name].point, "seed": one.seed, "outcome": runs[-1].outcome}
            rows.append(about | comparison.numbers(comparing.variants, comparing.target, one))
    outcome = job_states.FAILED if comparison.failures(comparing.variants) else job_states.COMPLETE
    return Comparison(outcome if complete else job_states.STOPPED, comparing.folder, rows, runs)


def _machines(workers: int, engine: str | None) -> Machines:
    count = plain(workers)
    if not isinstance(count, int):
        raise CliError(f"workers: {workers!r} is not an integer; pass the number of processes")
    try:
        return chosen(count, engine)
    except ValueError as error:
        raise CliError(f"engine: {error}") from None


def open_job(job: str | Path | Job) -> tuple[FederatedJob, Path, bytes | None]:
    """Returns the job, the path of its manifest, and the manifest's text if it is not on disk."""
    if isinstance(job, Job):
        return job.manifest, _folder(job.manifest.spec.app) / "job.yaml", job.yaml().encode()
    path = _manifest(job)
    loaded = load(path)
    warn_of_changes(path)
    return loaded, path, None


def _manifest(job: object) -> Path:
    if not isinstance(job, str | os.PathLike):
        raise CliError(
            f"job: is of the type {type(job).__name__}, and not a manifest's path or an umbel.Job; save your code in a "
            'file, as with %%writefile, and pass umbel.Job("client:app") or umbel.Job(script="train.py")'
        )
    return manifest_path(Path(job))


def _folder(app: App) -> Path:
    """Returns the folder with the client's module: that of the running script, or else the working directory."""
    script = getattr(sys.modules.get("__main__"), "__file__", None)  # a notebook has none
    name = app.script.removesuffix(".py") if app.script else app.client.partition(":")[0].partition(".")[0]
    beside = Path(script).resolve().parent if script else Path.cwd()
    return beside if (beside / f"{name}.py").exists() or (beside / name).is_dir() else Path.cwd()


def _path(out: str | Path | None, job: FederatedJob) -> Path:
    return Path(out) if out else fresh_path(job.metadata.name)


def check_not_importing(function: str) -> None:
    """Refuses a call that is made while a job imports the client's module, since it would start another job.

    Raises:
        CliError: A job is importing the module.
    """
    if importing.get():
        words = "is called while a job imports this module; put the call below `if __name__ == '__main__':`"
        raise CliError(f"{function}: {words}")


def _row(record: records.Record) -> dict[str, Any]:
    facts = {
        "round": record.round,
        "attempt": record.attempt,
        "committed": record.committed,
        "seconds": sum(record.seconds.values()),
        "invited": record.invited,
        **record.counts,
        "bytesUp": record.bytes_up,
        "bytesDown": record.bytes_down,
        **{f"evaluation{name.title()}": count for name, count in record.evaluation.items()},
        **({} if record.epsilon is None else {"epsilon": record.epsilon}),
    }
    taken = {*facts, "epsilon", "evaluationSilos", "evaluationMissing", "evaluationExamples"}
    return {
        **facts,
        **{records.name_column(name, taken): value for name, value in records.labelled(record).items()},
        **{f"{name} noise": deviation for name, deviation in record.noise.items()},
        **records.spread_columns(record),
    }
