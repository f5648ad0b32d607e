"""``umbel compare``: simulates several jobs, each with several seeds, and shows them side by side."""

from pathlib import Path
from typing import Any

import click

from umbel.cli.options import OUT, Manifest
from umbel.cli.simulate import chosen_machines, given_settings, settings_options, use_one_thread


@click.command("compare")
@click.argument("jobs", type=Manifest(), nargs=-1, required=True, metavar="JOB...")
@click.option(
    "--seeds",
    type=click.IntRange(1, 1000),
    default=1,
    help="Number of seeds: 3 means 1, 2 and 3; default: the job's seed only.",
)
@click.option("--sweep", multiple=True, metavar="FIELD=A,B", help="Try these values of a field; may be repeated.")
@click.option("--target", metavar="METRIC=VALUE", help="Also show when the metric reaches this value.")
@click.option(
    "--baselines", metavar="NAMES", help="Also train the first job's model without federation: central,local."
)
@settings_options
@click.option(*OUT, type=click.Path(path_type=Path), help="The comparison's folder; default: runs/compare-<time>.")
@click.option("--quiet", is_flag=True, help="Show only the result, not the progress.")
def compare_command(
    jobs: tuple[Path, ...],
    seeds: int,
    sweep: tuple[str, ...],
    target: str | None,
    baselines: str | None,
    workers: int,
    engine: str | None,
    out: Path | None,
    quiet: bool,
    **given: Any,
) -> int:
    """Simulate several jobs and compare their results.

    Each JOB is a manifest, or a folder with a job.yaml.

    Each job is simulated as with `umbel simulate`, using the simulation.yaml next to its manifest. Options override it
    for all jobs. Without `--seeds`, each job is simulated once, with its own seed. With `--sweep
    strategy.parameters.mu=0,0.1,1`, each job is simulated with each value.

    A table shows the metrics of the final models, the rounds, the simulated time and the bytes transferred, as mean and
    standard deviation over the seeds. The output folder contains comparison.html, with this table and the learning
    curves, and one run directory per simulation. Ctrl-C stops the comparison, and keeps the simulations that have
    finished.

    Exit codes: 0 all are Complete, 1 one has Failed, 2 an error in a manifest, the settings or a client's code, 130
    stopped.
    """
    if seeds > 1 and given["seed"] is not None:
        raise click.UsageError("--seed cannot be combined with --seeds, because it gives all simulations the same seed")
    use_one_thread()
    from umbel.cli.compare_run import run_comparison

    settings = given_settings(given)
    return run_comparison(
        jobs,
        settings,
        seeds=seeds,
        sweep=sweep,
        target=target,
        baselines=baselines,
        out=out,
        quiet=quiet,
        machines=chosen_machines(workers, engine),
    )
