"""The settings for the silos' tables in a run on one machine, where options take the place of the site files."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml
from pydantic import ValidationError

from umbel.common.files import replace
from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.manifest.read import mapping
from umbel.runner.directory import RunDirectory

TABLE_FILE = "table.yaml"  # in a silo's folder
Tables = dict[str, dict[str, Any]]  # by the name of the dataset


def from_options(job: FederatedJob, files: Sequence[str], names: Sequence[str]) -> Tables:
    """Reads ``--table [DATASET=]FILE`` and ``--names [DATASET=]A,B,C``. Raises CliError and JobError."""
    tables: Tables = {}
    for dataset, file in _by_dataset(job, "--table", files):
        tables.setdefault(dataset, {}).update(mapping(Path(file)))
    for dataset, listed in _by_dataset(job, "--names", names):
        tables.setdefault(dataset, {})["names"] = [name.strip() for name in listed.split(",")]
    return _check_offered(job, checked(tables, "--table"))


def with_encodings(earlier: Tables, job: FederatedJob, files: Sequence[str]) -> Tables:
    """Returns a stopped run's settings with the `encoding` of each ``--table``. Raises CliError and JobError."""
    tables = dict(earlier)
    for dataset, file in _by_dataset(job, "--table", files):
        given = from_file(Path(file))
        kept = tables.get(dataset, {})
        changed = [name for name, value in given.items() if name != "encoding" and kept.get(name) != value]
        if changed:
            raise CliError(f"--table {file}: a resumed run can change only `encoding`; remove `{changed[0]}`")
        tables[dataset] = kept | given
    return tables


def from_file(file: Path) -> dict[str, Any]:
    """Reads the settings of one table. Raises CliError and JobError."""
    return checked({"": dict(mapping(file))}, f"--table {file}")[""]


def for_simulation(beside: Mapping[str, Any], given: Tables) -> dict[str, Any]:
    """Returns the settings of simulation.yaml, in which those of the options replace `tables`."""
    return {**beside, "tables": given} if given else dict(beside)


def for_all(job: FederatedJob, table: Mapping[str, Any] | None) -> Tables:
    """Reads the argument ``table`` of `umbel.run`. Raises CliError."""
    return _check_offered(
        job, checked({silo.dataset: dict(table) for silo in job.spec.silos} if table else {}, "table")
    )


def _by_dataset(job: FederatedJob, option: str, values: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Values for one dataset come last, and so override those for all."""
    known = sorted({silo.dataset for silo in job.spec.silos})
    for value in sorted(values, key=lambda option: "=" in option):
        dataset, named, rest = value.partition("=")
        if named and dataset not in known:
            raise CliError(f"{option} {value}: no silo has a dataset named {dataset!r}; use one of {', '.join(known)}")
        yield from [(dataset, rest)] if named else ((each, value) for each in known)


def checked(tables: Tables, option: str) -> Tables:
    if not tables:
        return {}
    from umbel.tables.settings import TableSettings  # other runs do not need the package

    try:
        read = {dataset: TableSettings.model_validate(table) for dataset, table in tables.items()}
    except ValidationError as error:
        first = error.errors()[0]
        place = f"{option}: {'.'.join(map(str, first['loc']))}".removesuffix(": ")
        raise CliError(f"{place}: {first['msg']}; see docs/analyze/tables.md") from None
    return {dataset: table.model_dump(by_alias=True, exclude_unset=True) for dataset, table in read.items()}


def _check_offered(job: FederatedJob, tables: Tables) -> Tables:
    """Checks that the tables offer every column of the analysis, as a silo's agent would, and returns the tables.

    Raises:
        CliError: A declared column is not offered.
    """
    if tables:
        analysis = job.spec.analysis_json()
        if analysis:
            from umbel.tables.settings import TableSettings  # other runs do not need the package

            for dataset in tables:
                refusal = TableSettings.model_validate(of_dataset(tables, dataset)).refusal(analysis | {"steps": []})
                if refusal:
                    raise CliError(f"the table of {dataset}: {refusal}")
    return tables


def write_for_silos(run: RunDirectory, job: FederatedJob) -> None:
    """Writes the file for each silo's ``umbel client --table``."""
    for silo in job.spec.silos:
        if silo.dataset in run.facts.tables:
            run.silo(silo.name).mkdir(parents=True, exist_ok=True, mode=0o700)
            replace(run.silo(silo.name) / TABLE_FILE, yaml.safe_dump(run.facts.tables[silo.dataset]).encode())


def of_dataset(tables: Tables, dataset: str, *, is_remote: bool = False) -> dict[str, Any]:
    """Returns a dataset's table settings. All analyses are allowed by default, since a local user has all the rows.

    A silo on another machine allows exact results only if its settings say so.
    """
    exact = {} if is_remote else {"allowExactResults": True}
    return {"allowTrees": True, **exact, **tables.get(dataset, {})}
