"""Reads the tables of an analysis before its silos do.

A step that a silo refuses has failed for good. So a stopped analysis must not go on while a table is unreadable.
"""

import codecs
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from umbel.errors import CliError
from umbel.job import FederatedJob
from umbel.manifest.fields.app import STOCK_APP
from umbel.privacy.terms import PrivacyFile
from umbel.runner.directory import RunDirectory
from umbel.runner.remote.bundle import SiloTerms
from umbel.runner.tables import TABLE_FILE, Tables, from_file


def check_new(job: FederatedJob, paths: Mapping[str, Path], tables: Tables) -> None:
    """Checks that an analysis could read those of its tables that have a path. Raises CliError."""
    analysis = _analysis_of(job)
    if analysis is None:
        return
    for dataset in sorted({silo.dataset for silo in job.spec.silos} & paths.keys()):
        fault = _find_fault(paths[dataset], analysis, tables.get(dataset, {}))
        if fault:
            raise CliError(fault)


def check_resumed(run: RunDirectory, job: FederatedJob, tables: Tables) -> None:
    """Checks that the local silos of a stopped analysis can go on with ``tables``, as they began. Raises CliError."""
    analysis = _analysis_of(job)
    if analysis is None:
        return
    for silo in job.spec.silos:
        if silo.name in run.facts.remote or silo.dataset not in run.facts.data:
            continue
        path = Path(run.facts.data[silo.dataset])
        state = run.silo_state(silo.name)
        earlier, settings = run.facts.tables.get(silo.dataset, {}), tables.get(silo.dataset, {})
        remedy = f"Write that in a YAML file, and add `--table {silo.dataset}=FILE` to this command"
        fault = _find_fault(path, analysis, settings, state, remedy)
        if fault:
            raise CliError(fault)
        if fault := _find_other_encoding(path, analysis, earlier, settings, state):
            raise CliError(f"--table: {fault}; keep that for {silo.dataset}, or start a new run if it was wrong")


def check_joining(terms: SiloTerms, path: Path | None, state: Path) -> None:
    """Checks that a remote silo can go on with an analysis that it has begun. Raises CliError."""
    if path is None or terms.client != STOCK_APP["client"] or not state.exists():
        return
    analysis = PrivacyFile.from_text(terms.privacy).terms.analysis
    resume = f"stop the run, resume it with `--table {terms.dataset}=FILE`, and copy the new bundle"
    fault = analysis and _find_fault(path, analysis, terms.table, state, f"Write that in a YAML file, {resume}")
    if fault:
        raise CliError(fault)
    unpacked = state.with_name(TABLE_FILE)  # still that of the earlier bundle
    earlier = from_file(unpacked) if unpacked.exists() else {}
    if analysis and (fault := _find_other_encoding(path, analysis, earlier, terms.table, state)):
        raise CliError(f"{fault}, unlike this bundle; write that `encoding` in a YAML file, {resume}")


def _find_other_encoding(
    path: Path, analysis: Mapping[str, Any], earlier: Mapping[str, Any], settings: Mapping[str, Any], state: Path
) -> str:
    """Returns how the analysis began to read the table, if ``settings`` would read it in another way."""
    began, now = (codecs.lookup(table.get("encoding") or "utf-8").name for table in (earlier, settings))
    if began == now or _kept_digest(state) is None:
        return ""
    if not earlier.get("encoding") and _find_fault(path, analysis, earlier):  # 0.10 has guessed the encoding
        return ""
    return f"the analysis began to read {path} as {began}"


def _analysis_of(job: FederatedJob) -> Mapping[str, Any] | None:
    """Returns None if the job has its own client, since only that knows what it reads."""
    return job.spec.analysis_json() if job.spec.app.client == STOCK_APP["client"] else None


def _kept_digest(state: Path) -> str | None:
    from umbel.tables.table import kept_digest  # other runs do not need the package

    return kept_digest(state)


def _find_fault(
    path: Path, analysis: Mapping[str, Any], settings: Mapping[str, Any], state: Path | None = None, remedy: str = ""
) -> str:
    """Returns why a silo would refuse the table, or an empty string.

    Args:
        state: The silo's state, if the analysis has begun.
        remedy: How such an analysis gets an `encoding`.
    """
    try:
        from umbel.tables.errors import TableError
        from umbel.tables.table import Table
        from umbel.tables.text_stream import WrongEncoding
    except ImportError as error:
        raise CliError(f"an analysis needs {error.name}; install umbel with the extra `tables`") from None
    try:
        Table.open(path, analysis["columns"], settings, digest=_kept_digest(state) if state else None).close()
    except WrongEncoding as error:
        return f"{error.text_without_conversion}. {remedy}" if state else error.text
    except TableError as error:
        return error.text
    return ""
