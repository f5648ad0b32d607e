"""``umbel conformance``: plays the server against a client, and shows what it does right and wrong."""

import asyncio
import logging
import shutil
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from umbel.cli.options import Manifest
from umbel.common.contracts import exit_codes
from umbel.errors import CliError

if TYPE_CHECKING:
    from umbel.conformance.runner import Result


@click.command("conformance", context_settings={"ignore_unknown_options": True})
@click.argument("job", type=Manifest())
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option(
    "--transport", type=click.Choice(["grpc", "http"]), default="grpc", help="The transport to check; default: grpc."
)
@click.option("--silo", default="device", help="The silo's name in the client's certificate; default: device.")
@click.option("--seconds", type=click.FloatRange(1), default=60.0, help="Timeout for one training task; default: 60.")
@click.option("--only", metavar="CHECKS", help="Run only these checks, like trains,repeats.")
@click.option("--at-once", type=click.IntRange(1), default=1, help="Number of checks to run in parallel; default: 1.")
def conformance_command(
    job: Path, command: tuple[str, ...], transport: str, silo: str, seconds: float, only: str | None, at_once: int
) -> int:
    """Test a client against the protocol.

    The client can be written in any language. JOB is the manifest of a job that the client can train.

    COMMAND starts the client. It is run once per check, and terminated afterwards. It can contain these placeholders:

    \b
        {url}     the server's address, like grpcs://127.0.0.1:40123
        {name}    the name that the server's certificate has to have
        {tls}     a folder with the client's tls.crt, tls.key and ca.crt
        {silo}    the silo's name
        {folder}  an empty folder of its own

    For example:

    \b
        umbel conformance job.yaml -- ./my-client --server {url} --server-name {name} --tls {tls}

    Exit codes: 0 all checks passed, 1 a check failed, 2 an error in the manifest or the command.
    """
    from umbel.conformance import runner
    from umbel.job import load, resolve
    from umbel.server.initial_model import InitialModelError
    from umbel.server.storage.model_uri import ModelUriError
    from umbel.tensors.layout import LayoutError

    loaded = resolve(load(job))
    chosen = [name.strip() for name in (only or "").split(",") if name.strip()]
    for name in chosen:
        if name not in runner.names():
            raise CliError(f"--only: unknown check {name!r}; use {', '.join(runner.names())}")
    if not any("{url}" in word for word in command):
        raise CliError(
            "the client's command has no {url}; add this placeholder where the client expects the server's address"
        )
    if shutil.which(command[0]) is None:
        raise CliError(f"{command[0]}: command not found; specify the client's command after --")
    scheme = {"grpc": "grpcs", "http": "https"}[transport]
    candidate = runner.Candidate(command, scheme, seconds, silo, at_once)
    logging.getLogger("aiohttp").setLevel(logging.CRITICAL)  # it reports a client that breaks a request off
    folder = Path(tempfile.mkdtemp(prefix="umbel-conformance-"))
    try:
        wrong = asyncio.run(_shown(runner.run(loaded, job.resolve().parent, folder, candidate, chosen)))
    except (InitialModelError, ModelUriError, LayoutError) as error:
        raise CliError(str(error)) from error
    except KeyboardInterrupt:
        return exit_codes.INTERRUPTED
    if not wrong:
        shutil.rmtree(folder)
    return exit_codes.FAILED if wrong else exit_codes.DONE


async def _shown(results: AsyncIterator[Result]) -> int:
    """Print each result as it comes. Returns how many are wrong."""
    right = 0
    wrong = 0
    async for result in results:
        right = right + (not result.fault)
        wrong = wrong + bool(result.fault)
        click.echo(f"{'wrong' if result.fault else 'right'}  {result.check:20} {result.promise}")
        if result.fault:
            click.echo(f"{'':28}{result.fault}")
        elif result.note:
            click.echo(f"{'':28}{result.note}")
    click.echo(f"{right} of {right + wrong} checks passed")
    return wrong
