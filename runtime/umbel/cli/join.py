"""``umbel join``: takes part in a run on another machine, as one of its silos."""

import os
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import click

from umbel.cli.options import OUT
from umbel.client.ranks.place import MAX_LOCAL_RANKS
from umbel.common.contracts import exit_codes, job_states
from umbel.common.contracts.script_command import DATA
from umbel.errors import CliError
from umbel.report.units import short
from umbel.runner.directory import locked
from umbel.runner.planning.option_checks import check_readable
from umbel.runner.remote.bundle import RunBundle, SiloTerms
from umbel.runner.remote.hosting import host_and_port
from umbel.runner.remote.silo import RemoteSilo, check_code
from umbel.runner.table_checks import check_joining
from umbel.tensors.placeholder import is_placeholder_file
from umbel.wire import address


@click.command("join")
@click.argument("file", metavar="BUNDLE", type=click.Path(path_type=Path))
@click.argument("folder", type=click.Path(path_type=Path, exists=True, file_okay=False), default=".")
@click.option("--data", multiple=True, metavar="PATH", help="File or folder of this silo's dataset.")
@click.option(
    "--server",
    metavar="HOST:PORT",
    help="The run's address, as seen from this machine; default: the address in BUNDLE.",
)
@click.option(
    "--ranks",
    type=click.IntRange(1, MAX_LOCAL_RANKS),
    default=1,
    metavar="N",
    help="Processes that train together, such as one per GPU; default: 1.",
)
@click.option(*OUT, type=click.Path(path_type=Path), help="The silo's directory; default: a directory in FOLDER/runs.")
def join_command(
    file: Path, folder: Path, data: tuple[str, ...], server: str | None, ranks: int, out: Path | None
) -> int:
    """Join a run on another machine as a silo.

    BUNDLE is the secret file that `umbel run --listen HOST:PORT --remote SILO` has written. FOLDER is a copy of the
    job's folder. The job's settings come from the run, and not from a manifest in FOLDER.

    If the run stops, this command waits for it to be resumed. If you stop this command, run it again to continue.

    Exit codes: 0 Complete, 1 Failed, 2 this machine cannot take part, 130 stopped.
    """
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # its log would repeat the errors that it raises
    bundle = RunBundle.read(file)
    if server:
        url = f"{urlsplit(bundle.address).scheme}://{address.join(*host_and_port('--server', server))}"
        bundle = bundle.model_copy(update={"address": url})
    terms = bundle.terms
    check_code(terms, folder)
    path = _dataset_path(terms, data)
    directory = out or folder / "runs" / f"{terms.silo}-{terms.run[:8]}"
    silo = RemoteSilo(bundle, directory.resolve())
    silo.claim()
    note = partial(click.echo, err=True)
    with locked(silo.path, "umbel join"):
        check_joining(terms, path, silo.path / "state")
        silo.unpack()
        silo.check_server()
        click.echo(f"{terms.job}: {terms.silo} of the run at {bundle.address}, in {short(silo.path)}")
        if path:
            click.echo(f"data    {terms.silo}: {path}")
        code = silo.take_part(folder, path, ranks, note)
    return _finish(silo, code)


def _dataset_path(terms: SiloTerms, data: tuple[str, ...]) -> Path | None:
    """Also takes NAME=PATH, as `umbel run` does."""
    if not data:
        if terms.needs_data:
            raise CliError(f"--data is required; specify the path of the dataset {terms.dataset} on this machine")
        return None
    if len(data) > 1:
        raise CliError(f"--data: {terms.silo} has one dataset, {terms.dataset}; specify only its path")
    if not terms.takes_data:
        raise CliError(
            f"--data: the script would not receive the path, because the run's spec.app.args has no {DATA}; omit it"
        )
    path = Path(data[0].removeprefix(f"{terms.dataset}=")).expanduser()
    check_readable({terms.dataset: path})
    return path


def _finish(silo: RemoteSilo, code: int) -> int:
    if silo.outcome == job_states.COMPLETE:
        click.echo("Complete. The report is on the run's machine.")
        if silo.model.exists() and not is_placeholder_file(silo.model):
            click.echo(f"model   {short(silo.model)}")
        if silo.saved_files.exists():
            click.echo(f"files   {short(silo.saved_files)}")
        return exit_codes.DONE
    if silo.outcome:
        click.echo("Failed. See the output on the run's machine for the reason.", err=True)
        return exit_codes.FAILED
    if code == exit_codes.INTERRUPTED:
        click.echo("Stopped. Continue with the same command.", err=True)
        return code
    if code != exit_codes.MISCONFIGURED:  # then the client has said why
        raise CliError("the client keeps failing; fix the error above, and run the same command again")
    return code
