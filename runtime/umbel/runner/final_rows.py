"""The table of silos at the end of a local run: the server's rows, and what only the supervisor has seen."""

import contextlib
import signal
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from umbel.common import files
from umbel.common.contracts import exit_codes, failure_report
from umbel.common.contracts.failure_report import Failure
from umbel.report.units import short
from umbel.runner.directory import RunDirectory
from umbel.status import silos as silo_rows
from umbel.status.reasons import ASK_FOR_LOG
from umbel.status.silos import SiloRow


def failure_of(code: int, state: Path) -> Failure | None:
    """Returns why a client has ended for good with this exit code, if that is known."""
    if code == -signal.SIGKILL:
        return Failure(failure_report.MEMORY)
    try:
        return (
            Failure.in_message((state / failure_report.FILE).read_bytes()) if code == exit_codes.MISCONFIGURED else None
        )
    except OSError:
        return None


def store(run: RunDirectory, last_seen: Sequence[SiloRow], failures: Mapping[str, Failure]) -> None:
    """``last_seen`` counts if the server has stored no rows, because the supervisor has ended the job."""
    rows = [replace(row, state=silo_rows.ENDED) for row in read(run) or last_seen]
    for place, row in enumerate(rows):
        known = failures.get(row.name)
        if known and not row.failure:
            rows[place] = replace(row, failure=known.reason, exception=known.exception, code=known.code)
    if rows:
        with contextlib.suppress(OSError):  # the copy of the model reports a full disk
            files.replace(run.server_state / silo_rows.FILE, silo_rows.as_text(rows).encode())


def read(run: RunDirectory) -> list[SiloRow]:
    return silo_rows.read_file(run.server_state / silo_rows.FILE)


def warnings(run: RunDirectory) -> list[str]:
    return [f"warning: {text}" for text in silo_rows.warnings(read(run), advice(run))]


def advice(run: RunDirectory) -> str:
    """The user has the logs of the silos on this machine, and needs no administrator."""
    if run.hub_job.exists():
        return ASK_FOR_LOG
    file = run.path / "clients.log" if run.simulation.exists() else run.client_log("*")
    log = f"see {short(file)}"
    if run.simulation.exists() and not file.exists():  # no client has failed
        log = "if it is too slow, raise spec.rounds.timeoutSeconds"
    if run.facts.remote:
        log += " and the output of `umbel join`"
    return log
