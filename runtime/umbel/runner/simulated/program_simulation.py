"""Runs a job's program and its silos in this process, for `umbel simulate`."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from umbel.client.environment.job_modules import imports_from
from umbel.client.loader import LoadError, load_app
from umbel.common import files
from umbel.common.contracts import job_states
from umbel.core.questions.asking import reason_of
from umbel.core.questions.in_process import Outcome, run_in_process
from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.programs.loading import load_program
from umbel.rounds.reasons import PROGRAM_COMPLETE
from umbel.runner import datasets, tables
from umbel.runner.directory import RunDirectory
from umbel.runner.planning import option_checks
from umbel.runner.program_results import explain_failure
from umbel.runner.progress import ProgramPresenter
from umbel.runner.reporting import write_report
from umbel.sdk.context import Dataset, copied
from umbel.sdk.questions import ProgramError, QuestionContext
from umbel.simulation.executors.machines import Machines


def table_paths(
    job: FederatedJob, beside: Mapping[str, Any], given: Mapping[str, Any], machines: Machines
) -> dict[str, Path]:
    """Returns the path of each dataset, from simulation.yaml (``beside``) and the options (``given``). Raises
    CliError."""
    others = sorted(name for name, value in {**beside, **given}.items() if name != "data" and value is not None)
    if others:
        raise CliError(f"{others[0]}: a program is simulated with the manifest's silos and seed; omit this setting")
    if machines.dask or machines.workers > 1:
        raise CliError("workers, engine: a program is simulated in one process; omit them, or use `umbel run`")
    paths = {name: Path(path) for of in (beside, given) for name, path in (of.get("data") or {}).items()}
    option_checks.check_datasets(paths, job)
    datasets.check_complete(job, paths)
    return paths


def simulate_program(run: RunDirectory, job: FederatedJob, *, quiet: bool) -> None:
    """Writes the result and the report, and the outcome into the run's facts. Raises CliError."""
    run.simulation.write_text("{}\n")
    facts = run.facts
    presenter = ProgramPresenter()
    if not quiet:
        for line in datasets.lines(job, facts.data):
            print(line)
    try:
        outcome = _run(run, job, (lambda _: None) if quiet else presenter.step)
    except LoadError as error:
        raise CliError(str(error)) from error
    except KeyboardInterrupt:
        facts.outcome = job_states.STOPPED
    except ProgramError as error:
        explain_failure(error.__cause__, presenter.note)
        facts.outcome = job_states.FAILED
        facts.reason = f"{reason_of(error)}: {error}"
    else:
        for name, content in outcome.files.items():
            files.replace(run.path / name, content)
        files.replace(run.result, outcome.text.encode())
        facts.outcome = job_states.COMPLETE
        facts.reason = ": ".join(filter(None, (PROGRAM_COMPLETE, outcome.warning)))
    run.save()
    write_report(run)


def _run(run: RunDirectory, job: FederatedJob, progress: Callable[[str], None]) -> Outcome:
    spec = job.spec
    facts = run.facts
    silos = [
        QuestionContext(
            silo=silo.name,
            dataset=Dataset(silo.dataset, Path(facts.data[silo.dataset]) if silo.dataset in facts.data else None),
            config=copied(spec.settings().of(silo.name)),
            seed=spec.seed,
            analysis=spec.analysis_json(),
            table=tables.of_dataset(facts.tables, silo.dataset),
            min_examples=spec.privacy.min_examples,
            min_cohort=spec.privacy.min_cohort,
            state_dir=run.silo_state(silo.name),
            by_silo=spec.results.by_silo,
        )
        for silo in spec.silos
    ]
    for silo in spec.silos:
        run.silo_state(silo.name).mkdir(parents=True, exist_ok=True)
    with imports_from(facts.source):
        app = load_app(spec.app.client, [facts.source])
        program = load_program(str(spec.app.program), [facts.source], spec.seed)
        return run_in_process(program, app, silos, config=copied(spec.app.config), progress=progress)
