"""``umbel server``: runs the server of one job."""

from pathlib import Path

import click
from click.core import ParameterSource

from umbel.cli.addresses import Address, Urls
from umbel.cli.folder_checks import check_identity, check_state
from umbel.cli.options import LOG_LEVEL
from umbel.common import kept_log
from umbel.common.contracts import log_levels
from umbel.common.imports import without_collection

EXISTING = click.Path(exists=True, path_type=Path)


@click.command("server")
@click.option("--job", required=True, type=EXISTING, help="The manifest of the FederatedJob.")
@click.option("--state", required=True, type=click.Path(path_type=Path), help="Folder for checkpoints and history.")
@click.option("--uid", required=True, help="The job's UID. State that belongs to another job is rejected.")
@click.option(
    "--listen",
    type=Urls(),
    default="grpcs://0.0.0.0:8443",
    show_default=True,
    help=(
        "Address for clients; port 0 picks a free port. For both transports, use grpcs://…,https://…. Without this "
        "option spec.server.transports decides, with ports 8443 and 8444."
    ),
)
@click.option("--tls", required=True, type=EXISTING, help="Folder with tls.crt, tls.key and ca.crt.")
@click.option(
    "--admin",
    type=Address(),
    default="0.0.0.0:9443",
    show_default=True,
    help="Address of /status and control, over mutual TLS.",
)
@click.option(
    "--http",
    type=Address(),
    default="0.0.0.0:9090",
    show_default=True,
    help="Address of /healthz and /metrics, over HTTP.",
)
@click.option("--trust-domain", default="umbel.local", show_default=True, help="The trust domain in all certificates.")
@click.option(
    "--operator", help="SPIFFE ID that may control the server and set its members; default: the manifest's silos."
)
@click.option("--observer", help="SPIFFE ID that may only read /status.")
@click.option(
    "--endpoints",
    type=click.Path(path_type=Path),
    help="File to which the server writes its addresses once the ports are open.",
)
@click.option(
    "--starting",
    type=click.Path(path_type=Path),
    help="File that lists the silos that are still starting, by their index in spec.silos, from 0. Round "
    "1 waits for them.",
)
@click.option("--path", "paths", multiple=True, type=EXISTING, help="Folder to import the app's module from.")
@LOG_LEVEL
def server_command(
    job: Path,
    state: Path,
    uid: str,
    listen: tuple[str, ...],
    tls: Path,
    admin: str,
    http: str,
    trust_domain: str,
    operator: str | None,
    observer: str | None,
    endpoints: Path | None,
    starting: Path | None,
    paths: tuple[Path, ...],
    log_level: str | None,
) -> None:
    """Run a job's server until the job is Complete or Failed.

    The certificate in --tls must have the DNS name `<job>.<namespace>.umbel.internal`.

    Exit codes: 0 Complete, 1 Failed, 2 an error in the configuration, 75 stopped by a signal. After 75, start the
    server again with the same --state and --uid, and it continues after the last closed round.
    """
    check_state(state)
    if operator:  # in a pod
        click.get_current_context().with_resource(kept_log.copied_to(state / kept_log.SERVER))
    check_identity(tls)
    given = click.get_current_context().get_parameter_source("listen") is not ParameterSource.DEFAULT
    with without_collection():
        from umbel.server.app import run  # imports grpcio, which --help does not need
        from umbel.server.options import Options
        from umbel.server.telemetry.logs import threshold

    threshold.level = log_level or log_levels.DEFAULT
    threshold.file = job.with_name(log_levels.FILE) if operator else None
    raise SystemExit(
        run(
            Options(
                job=job,
                state=state,
                uid=uid,
                listen=listen if given else (),
                tls=tls,
                admin=admin,
                http=http,
                trust_domain=trust_domain,
                operator=operator,
                observer=observer,
                endpoints=endpoints,
                starting=starting,
                paths=tuple(str(p) for p in paths),
            )
        )
    )
