"""Writes the records beside the models of a run or a simulation."""

import contextlib
from dataclasses import replace
from pathlib import Path

from umbel.errors import CliError
from umbel.provenance.digest import describe_stored_tensors
from umbel.provenance.origin import Origin, read_origin
from umbel.provenance.record import build_record, read_history
from umbel.provenance.record_file import Record, locate_record, read_record, write_record
from umbel.runner import final_rows
from umbel.runner.directory import RunDirectory


def write_model_records(run: RunDirectory, rounds: dict[Path, int], origin: Origin | None = None) -> None:
    """Writes the provenance record beside each model file.

    Args:
        rounds: The round of each model, by its file.
        origin: The default is the origin that the run's server has stored.
    """
    origin = origin or read_origin(run.server_state)
    if origin is not None:
        # The supervisor may have ended the job without its server.
        ended = origin.with_ending(run.facts.outcome, (), final_rows.read(run))
        origin = replace(ended, script_resumed=run.facts.resumed)
    for model, round in rounds.items():
        if origin is None or not model.exists():
            write_record(model, None)
        else:
            history = read_history(run.server_state, round)
            write_record(model, build_record(origin, history, round, describe_stored_tensors(model)))


def read_model_record(run: RunDirectory) -> Record | None:
    with contextlib.suppress(CliError):
        return read_record(locate_record(run.model))
    return None
