"""``umbel client``: takes part in a job as one silo, until the job has ended."""

import asyncio
import contextlib
import math
import os
import secrets
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click

from umbel.cli.addresses import Url
from umbel.cli.client_console import set_up_logging
from umbel.cli.client_jobs import JobLimit, check_jobs
from umbel.cli.client_run import ClientOptions, Connect, run_client
from umbel.cli.folder_checks import IDENTITY, check_identity, check_state
from umbel.cli.stopping import until_stopped
from umbel.client.channel.requests import ClientSetup
from umbel.client.connection import giving_up
from umbel.client.eligibility.gate import Gate
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.eligibility.rest import Rest
from umbel.client.environment import variables, workdir
from umbel.client.privacy import privacy_file
from umbel.client.ranks.place import MAX_LOCAL_RANKS, Place, place
from umbel.client.reporting import ending
from umbel.client.storage.state_lock import StateVolumeLock
from umbel.common import kept_log
from umbel.common.contracts import exit_codes, failure_report, table_environment
from umbel.common.contracts.client_pause import PAUSE_VARIABLE
from umbel.errors import CliError, UmbelError
from umbel.wire.credentials import Credentials
from umbel.wire.registry import transport_for
from umbel.wire.transport import Connection

STOP_SECONDS = 10.0  # less than the grace period that a pod or `umbel run` gives the client


@click.command("client")
@click.option("--server", required=True, type=Url(), help="Server address: grpcs://host:port or https://host:port.")
@click.option(
    "--server-name",
    default="",
    metavar="DNS",
    help="The name in the server's certificate; default: the host of --server.",
)
@click.option("--tls", type=click.Path(path_type=Path), help="Folder with this silo's tls.crt, tls.key and ca.crt.")
@click.option("--client", "reference", required=True, metavar="MODULE:OBJECT", help="The umbel.Client to run.")
@click.option(
    "--silo", default="", metavar="NAME", help="This silo's name, as in the job. Default: the name in tls.crt."
)
@click.option("--dataset", default="", metavar="NAME", help="The dataset to train on, by its name in the job.")
@click.option("--data", type=click.Path(path_type=Path), help="File or folder of the dataset on this machine.")
@click.option(
    "--table", type=click.Path(path_type=Path), metavar="FILE", help="YAML with the dataset's table settings."
)
@click.option(
    "--weight",
    type=click.IntRange(1, 10**9),
    metavar="N",
    help="Count as N examples in the mean of the updates. Default: the real number of examples.",
)
@click.option(
    "--state",
    required=True,
    type=click.Path(path_type=Path),
    help="Folder for the client's state. It must survive a restart.",
)
@click.option(
    "--path", "paths", multiple=True, metavar="FOLDER", help="Folder to import your modules from; may be repeated."
)
@click.option(
    "--pod",
    "in_pod",
    is_flag=True,
    help="In a container: report the outcome to Kubernetes when the job ends, then wait.",
)
@click.option(
    "--while", "token", nargs=2, metavar="FILE TOKEN", help="Stop as soon as FILE is missing or contains another token."
)
@click.option(
    "--eligibility",
    default="",
    metavar="FILE",
    help="Rules for when this silo takes part: a file with a site file's eligibility fields, or inline JSON as {…}.",
)
@click.option(
    "--jobs",
    type=JobLimit(),
    metavar="N|all",
    help="For a device of a pool: keep running, and take part in N successive jobs at this address, or in all of them. "
    "Each job costs its own privacy budget, so under differential privacy the default is 1 and all is not allowed.",
)
@click.option("--report", type=click.Path(path_type=Path), help="Write the job's outcome to this file as JSON.")
@click.option(
    "--stop-seconds",
    type=click.FloatRange(0),
    default=STOP_SECONDS,
    show_default=True,
    help="Time allowed after SIGTERM to stop training and send the result.",
)
@click.option(
    "--ranks",
    type=click.IntRange(1, MAX_LOCAL_RANKS),
    default=1,
    envvar="UMBEL_RANKS",
    help="The number of processes that train together on this machine, such as one per GPU. Default: 1.",
)
@click.option(
    "--rank-host",
    default="",
    metavar="HOST",
    help="With several ranks: the address that the other ranks use to reach rank 0.",
)
@click.option(
    "--secret-env", multiple=True, metavar="NAME=FILE", help="Set a variable to the content of a file; may be repeated."
)
@click.option(
    "--algorithm",
    default="",
    envvar="UMBEL_ALGORITHM",
    metavar="MODULE:CLASS",
    help="A custom umbel.Algorithm that may run here. Built-in algorithms are always allowed.",
)
@click.option(
    "--privacy",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help=(
        "The job as this silo approved it: its manifest (.yaml), or the file that the agent writes. Secure "
        "aggregation, differential privacy and analyses require this option, and follow the file regardless of what "
        "the server requests."
    ),
)
@click.option(
    "--share-exceptions",
    is_flag=True,
    envvar=failure_report.SHARE_VARIABLE,
    help=(
        "If your code raises an exception, send its type, file and line to the job's author, but not its message. "
        "Has no effect under differential privacy."
    ),
)
@click.option("--log-file", type=click.Path(path_type=Path), hidden=True, help="For `umbel join`: show only progress.")
def client_command(
    server: str,
    server_name: str,
    tls: Path | None,
    reference: str,
    silo: str,
    dataset: str,
    data: Path | None,
    table: Path | None,
    weight: int | None,
    state: Path,
    paths: tuple[str, ...],
    in_pod: bool,
    token: tuple[str, str] | None,
    eligibility: str,
    jobs: float | None,
    report: Path | None,
    stop_seconds: float,
    ranks: int,
    rank_host: str,
    secret_env: tuple[str, ...],
    algorithm: str,
    privacy: Path | None,
    share_exceptions: bool,
    log_file: Path | None,
) -> int:
    """Run a job's client for one silo or device.

    The client connects to the server and trains when the server asks for it. If the connection is lost, it reconnects
    indefinitely. When the job has ended, the final model is in STATE/model.safetensors, and the exit code is 0.
    Tracebacks of your code are printed here and nowhere else. On SIGTERM, the client stops training early, sends the
    result, and exits with code 75.

    A device of a pool connects only while it is eligible and has data. With --jobs it then waits for the next job, and
    STATE/model.safetensors is the newest final model.

    If Slurm's srun starts several tasks, they are one client and train together.
    """
    set_up_logging(log_file)
    if in_pod:
        lock = StateVolumeLock(state)
        click.get_current_context().call_on_close(lock.release)
        if not lock.try_acquire() and asyncio.run(until_stopped(lock.acquire())) == exit_codes.STOPPED:
            return exit_codes.STOPPED
        click.get_current_context().with_resource(kept_log.copied_to(state / kept_log.CLIENT))
    reports = [*((ending.MARK, ending.MESSAGE) if in_pod else ()), *((report,) if report else ())]
    giving_up.forget(state)
    server_host = server_name or urlsplit(server).hostname or ""
    is_device = not silo and _is_pool(tls)
    if not is_device:  # a device waits for its data
        _check_readable(data, state, reports, lambda: _connector(server, _credentials(tls), server_host)())
    elif data is not None and os.path.exists(data) and not _is_readable(data):
        raise CliError(f"--data {data}: cannot be read; check its permissions")
    check_state(state)
    if in_pod and ending.MARK.exists():
        return asyncio.run(until_stopped(ending.wait_to_be_stopped()))
    where = _place(ranks)
    silo, credentials = _identity(silo, _credentials(tls))
    guard = _guard(eligibility)
    os.environ.update(variables.from_files(secret_env))
    # The user's code may run in another directory.
    state = state.absolute()
    paths = tuple(map(os.path.abspath, paths))
    setup = ClientSetup(
        client=reference,
        silo=silo,
        state=str(state),
        dataset=dataset,
        data=str(data.absolute()) if data else None,
        paths=paths,
        is_device=is_device,
    )
    setup = replace(setup, table=_table_settings(table))
    approved = None if privacy is None else privacy_file.read(privacy)
    if jobs is not None:
        conflicts = {"--pod": in_pod, "--report": report is not None, "several ranks": max(ranks, where.size) > 1}
        check_jobs(jobs, approved, is_device=is_device, conflicts=conflicts)
    setup = replace(setup, shares_exceptions=share_exceptions and not (approved and approved.terms.noise))
    if privacy is not None:
        setup = replace(setup, privacy=str(privacy.absolute()))
    scratch = Path(tempfile.gettempdir()) if in_pod and not workdir.keeps_files() else state  # a state volume is small
    if in_pod and workdir.keeps_files():
        kept_log.reserve_room(state / kept_log.CLIENT)
    connect = _connector(server, credentials, server_host)
    rest = Rest(state, server_name or server)
    options = ClientOptions(
        place=where,
        rank_host=rank_host,
        reports=reports,
        token=token,
        stop_seconds=stop_seconds,
        guard=guard,
        rest=rest,
        local_ranks=ranks,
        weight=weight or 0,
        pause_after=_pause_after(),
        gate=Gate(guard, data and data.absolute(), credentials.certificate) if is_device and credentials else None,
        jobs=jobs,
    )
    return run_client(
        setup,
        algorithm=algorithm,
        scratch=scratch,
        connect=connect,
        credentials=credentials,
        approved=approved,
        options=options,
    )


def _pause_after() -> float | None:
    text = os.environ.get(PAUSE_VARIABLE)
    if not text:
        return None
    with contextlib.suppress(ValueError):
        if 0 < float(text) < math.inf:
            return float(text)
    raise CliError(f"{PAUSE_VARIABLE}: {text!r} is not a positive number of seconds; correct it, or unset it")


def _connector(server: str, credentials: Credentials | None, server_name: str) -> Connect:
    transport = transport_for(server)

    async def connect() -> Connection:
        return await transport.connect(server, credentials, server_name)

    return connect


def _place(ranks: int) -> Place:
    try:
        found = place(os.environ)
    except ValueError as error:
        raise CliError(str(error)) from None
    if ranks > 1 and found.size > 1:
        raise CliError(f"--ranks {ranks}: srun has already started {found.size} ranks; remove the option")
    return found


def _guard(eligibility: str) -> EligibilityGuard | None:
    if not eligibility:
        return None
    from umbel.client.eligibility.from_option import make_guard  # imports pydantic, which other clients do not need

    return make_guard(eligibility)


def _table_settings(file: Path | None) -> dict[str, Any] | None:
    if file is None:
        return table_environment.decode(os.environ) or None
    from umbel.runner import tables  # other clients do not need the manifest's reader

    return tables.from_file(file)


def _is_readable(data: Path) -> bool:
    return os.access(data, os.R_OK | (os.X_OK if data.is_dir() else 0))


def _check_readable(data: Path | None, state: Path, reports: list[Path], connect: Connect) -> None:
    if data is not None and not _is_readable(data):
        giving_up.note(failure_report.Failure(failure_report.DATA), state, reports)
        with contextlib.suppress(UmbelError):  # of other options
            asyncio.run(giving_up.tell_server(failure_report.Failure(failure_report.DATA), connect))
        raise CliError(f"--data {data}: cannot be read; check that it exists, and its permissions")


def _credentials(tls: Path | None) -> Credentials | None:
    if tls is None:
        return None
    check_identity(tls)
    certificate, key, bundle = (tls / name for name in IDENTITY)
    return Credentials(certificate, key, bundle)


def _is_pool(tls: Path | None) -> bool:
    """Whether the folder has a pool's certificate. `_identity` reports one that cannot be read."""
    if tls is None:
        return False
    from umbel.wire import pki  # imports cryptography, which other clients do not need

    try:
        return pki.owner(tls / IDENTITY[0])[0] == "pool"
    except OSError, ValueError:
        return False


def _identity(silo: str, credentials: Credentials | None) -> tuple[str, Credentials | None]:
    """Returns the name of this client, and its credentials. A device of a pool draws a new name at every start."""
    if silo:
        return silo, credentials
    if credentials is None:
        raise CliError("--silo is required, unless the certificate in --tls contains the silo's name")
    from umbel.wire import pki  # imports cryptography, which other clients do not need

    try:
        kind, name = pki.owner(credentials.certificate)
    except (OSError, ValueError) as error:
        raise CliError(f"{credentials.certificate}: is not a certificate ({error})") from None
    if kind == "pool":
        device = secrets.token_hex(16)
        return device, replace(credentials, device=device)
    if kind != "silo":
        raise CliError(f"{credentials.certificate}: does not name a silo or a pool; specify --silo")
    return name, credentials
