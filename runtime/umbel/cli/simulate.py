"""``umbel simulate``: trains a job with virtual clients."""

import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from umbel.cli.options import OUT, Manifest
from umbel.cli.programs import table_options
from umbel.common.threads import ONE_THREAD

if TYPE_CHECKING:
    from umbel.simulation.executors.machines import Machines

SETTINGS = (
    click.option("--population", type=int, help="Number of virtual clients; default: the manifest's silos."),
    click.option("--cohort", type=int, help="Number of updates per round; default: spec.rounds.updates."),
    click.option("--dataset", help="The name of each client's dataset, like digits-{client}-of-{population}."),
    click.option("--data", multiple=True, metavar="NAME=PATH", help="Path of a dataset; may be repeated."),
    click.option("--seed", type=int, help="The seed to use instead of spec.seed."),
)

MACHINES = (
    click.option(
        "--workers",
        type=click.IntRange(1, 1024),
        default=1,
        help="Number of processes; default: 1. With one process per silo, silos share no global variables.",
    ),
    click.option("--engine", metavar="URL", help="Train on a Dask cluster, given as dask://HOST:PORT."),
)


def settings_options(command: Callable[..., int]) -> Callable[..., int]:
    """Add the options that override simulation.yaml, and those that say where the clients train."""
    for option in reversed((*SETTINGS, *MACHINES)):
        command = option(command)
    return command


def given_settings(options: dict[str, Any]) -> dict[str, Any]:
    """Returns the fields of simulation.yaml that the options override. Raises CliError."""
    from umbel.runner.planning.option_checks import named_paths

    settings = {**options, "data": named_paths(options["data"]) or None}
    return {name: value for name, value in settings.items() if value is not None}


def chosen_machines(workers: int, engine: str | None) -> Machines:
    """Returns the machines that ``--workers`` and ``--engine`` select.

    Raises:
        click.UsageError: The engine is invalid.
    """
    from umbel.simulation.executors.machines import chosen

    try:
        return chosen(workers, engine)
    except ValueError as error:
        raise click.UsageError(f"--engine: {error}") from None


def use_one_thread() -> None:
    """Limit NumPy to one thread, so that the order of a sum does not depend on the number of cores."""
    if "numpy" not in sys.modules:  # it reads the variables once
        os.environ.update(ONE_THREAD)


@click.command("simulate")
@click.argument("job", type=Manifest(), required=False)
@settings_options
@table_options
@click.option("--rounds", type=click.IntRange(1), metavar="N", help="Train until round N; default: spec.rounds.total.")
@click.option("--dry-run", is_flag=True, help="Only check the simulation, and print its settings with all defaults.")
@click.option("--resume", type=click.Path(path_type=Path), metavar="DIR", help="Continue a stopped simulation.")
@click.option(*OUT, type=click.Path(path_type=Path), help="The run's directory; default: runs/<job>-<time>.")
@click.option("--quiet", is_flag=True, help="Show only the result, not the progress.")
def simulate_command(
    job: Path | None,
    rounds: int | None,
    dry_run: bool,
    resume: Path | None,
    workers: int,
    engine: str | None,
    out: Path | None,
    quiet: bool,
    **given: Any,
) -> int:
    """Simulate a job in virtual time, with any number of clients.

    JOB is a manifest, or a folder with a job.yaml.

    The clients are the manifest's silos, or a population of up to millions. They run the same code as for `umbel run`.
    The settings of the simulation are in the file simulation.yaml beside the manifest. Options override them. The same
    seed gives the same files, with any number of workers.

    The run directory contains the final model.safetensors, report.html and the history. Ctrl-C stops the simulation,
    and keeps the model and the report of the rounds so far. `--resume` continues from the last checkpoint.

    An analysis or a program runs with the manifest's silos in one process, and writes result.json.

    Exit codes: 0 Complete, 1 Failed, 2 an error in the manifest, the settings or the client's code, 130 stopped.
    """
    use_one_thread()
    from umbel.cli.simulate_run import resume_simulation, run_simulation

    table = given.pop("table")
    names = given.pop("names")
    settings = given_settings(given)
    if resume is not None:
        if job is not None or out is not None or settings or table or names:
            raise click.UsageError("--resume DIR reads the job and its settings from DIR; omit JOB, --out and settings")
        if rounds is not None or dry_run:
            raise click.UsageError(
                "--resume DIR continues a simulation with its original settings; omit --rounds and --dry-run"
            )
        return resume_simulation(resume, quiet, chosen_machines(workers, engine))
    if job is None:
        raise click.UsageError(
            "specify a manifest (umbel simulate job.yaml) or a simulation to continue (--resume DIR)"
        )
    return run_simulation(
        job,
        settings,
        out=out,
        quiet=quiet,
        machines=chosen_machines(workers, engine),
        table_options=(table, names),
        rounds=rounds,
        dry_run=dry_run,
    )
