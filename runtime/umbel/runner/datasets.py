"""Which file each silo reads in a run or a simulation. A path that the user has given is used or refused."""

from collections.abc import Collection, Mapping
from pathlib import Path

from umbel.common.contracts.script_command import DATA
from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.report.units import short

MOST_LINES = 12


def reads_paths(job: FederatedJob) -> bool:
    """Whether a dataset's path reaches any code. A client always gets it."""
    command = job.spec.app.command
    return command is None or command.reads_data or job.spec.prepare is not None


def check_read(job: FederatedJob, option: str = "--data") -> None:
    """Checks that the job reads the paths given by this option.

    Raises:
        CliError: The job would ignore the paths.
    """
    if not reads_paths(job):
        fault = f"{job.spec.app.script} would never get these paths, since spec.app.args has no {DATA}"
        raise CliError(f'{option}: {fault}; add it where the script takes its data, as in args: [--data, "{DATA}"]')


def check_complete(job: FederatedJob, paths: Collection[str], option: str = "--data {}=PATH") -> None:
    """Checks that an analysis, or a script that reads data, has a path for every dataset.

    Raises:
        CliError: A path is missing.
    """
    missing = sorted({silo.dataset for silo in job.spec.silos} - set(paths))
    if not missing:
        return
    remedy = f"give {option.format(missing[0])}"
    if job.spec.analysis is not None:
        raise CliError(f"the analysis has no table for {', '.join(missing)}; {remedy}")
    if job.spec.app.command and job.spec.app.command.reads_data:
        raise CliError(f"spec.app.args has {DATA}, but the dataset {missing[0]} has no path; {remedy}")


def check_sample(job: FederatedJob, folder: Path) -> None:
    """Checks that the job's folder has spec.app.sample, if the server will need it.

    Raises:
        CliError: The sample is missing.
    """
    sample = job.spec.app.sample
    if sample and job.spec.model.initial.from_ == "App" and not (folder / sample).exists():
        remedy = "save a few public or synthetic rows there, in the same format as the silos' data"
        raise CliError(f"spec.app.sample: {short(folder / sample)} not found; {remedy}")


def mixed_in(
    job: FederatedJob, paths: Collection[str], given: Collection[str], remote: Collection[str] = ()
) -> list[str]:
    """Returns the datasets whose ``paths`` are from simulation.yaml, if other silos have been given data."""
    datasets = {silo.dataset for silo in job.spec.silos}
    if not remote and datasets.isdisjoint(given):
        return []
    return sorted(datasets.intersection(paths).difference(given))


def mix_warnings(mixed: Collection[str]) -> list[str]:
    if not mixed:
        return []
    fault = f"your data is mixed with the files that simulation.yaml names for {', '.join(mixed)}"
    return [f"{fault}, which are synthetic if `umbel new` wrote them; specify a path for each dataset"]


def by_silo(job: FederatedJob, paths: Mapping[str, str], remote: Collection[str] = ()) -> dict[str, str]:
    """Says what each silo reads. It is empty for a job whose code finds its data by itself."""
    if not reads_paths(job) or not (remote or any(silo.dataset in paths for silo in job.spec.silos)):
        return {}
    command = job.spec.app.command
    remark = f" (only for spec.prepare: spec.app.args has no {DATA})" if command and not command.reads_data else ""
    found = {}
    for silo in job.spec.silos:
        if silo.name in remote:
            found[silo.name] = "on another machine"
        elif silo.dataset in paths:
            found[silo.name] = f"{short(Path(paths[silo.dataset]))}{remark}"
        else:
            found[silo.name] = f"no path for {silo.dataset}"
    return found


def lines(job: FederatedJob, paths: Mapping[str, str], remote: Collection[str] = ()) -> list[str]:
    found = [f"data    {silo}: {file}" for silo, file in by_silo(job, paths, remote).items()]
    if len(found) <= MOST_LINES:
        return found
    return [*found[:MOST_LINES], f"data    and {len(found) - MOST_LINES} more, which the report names"]
