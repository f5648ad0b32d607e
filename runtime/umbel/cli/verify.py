"""``umbel verify``: checks a model's file against its record."""

from pathlib import Path

import click

from umbel.common.contracts import exit_codes
from umbel.common.contracts.failure_report import bounded
from umbel.errors import CliError
from umbel.provenance.record_file import NO_RECORD, check_model, locate_record, read_record
from umbel.tensors.placeholder import NO_MODEL, is_placeholder_file

MAX_CHARACTERS = 1000


@click.command("verify")
@click.argument("model", type=click.Path(path_type=Path, exists=True, dir_okay=False))
@click.option(
    "--record",
    "record_file",
    type=click.Path(path_type=Path),
    help="The record file; default: the record next to MODEL, such as model.record.json for model.safetensors.",
)
def verify_command(model: Path, record_file: Path | None) -> int:
    """Verify a model file against its record.

    Checks that the shared tensors in MODEL match the digest in the record.

    Their digest is the same at the hub and in every silo, so a silo can check its own copy against the hub's record.
    The exit code is 0 if they match, 1 if they differ, and 2 if there is nothing to check.
    """
    if is_placeholder_file(model):
        raise CliError(f"{model}: its job {NO_MODEL}")
    if record_file is None:
        record_file = locate_record(model)
        if not record_file.exists():
            raise CliError(f"{model}: {NO_RECORD}. If its record is not at {record_file}, specify it with --record")
    matches, verdict = check_model(model, read_record(record_file))
    # A record may come from somebody else, and must not control the terminal.
    click.echo(f"{model}: {bounded(verdict, MAX_CHARACTERS)}", err=not matches)
    return exit_codes.DONE if matches else exit_codes.FAILED
