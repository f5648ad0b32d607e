"""``umbel agent join``: joins a hub with the bundle of an invitation, and can set up the silo around that."""

import asyncio
import os
from pathlib import Path

import click

from umbel.errors import CliError
from umbel_operator.agent.backends.container import engine
from umbel_operator.agent.backends.selection import route_fault
from umbel_operator.agent.decisions.joining import JoinError
from umbel_operator.agent.join.hub_access import join_once
from umbel_operator.agent.maintenance import check
from umbel_operator.agent.maintenance.confinement import find_allowed_image
from umbel_operator.agent.settings.site import SiteFile, load
from umbel_operator.agent.storage.directory import DirectoryError, default_directory
from umbel_operator.agent.storage.membership import FileStore
from umbel_operator.api.joining import Bundle, BundleError, hashed, is_entrance, read_bundle
from umbel_operator.cli.agent import first_site_file, found_agent
from umbel_operator.cli.agent.agent_service import CRON_HELP, START_HELP, AgentService
from umbel_operator.cli.agent.agent_state import STATE_DIR, backend_of
from umbel_operator.cli.agent.confinement_tables import show_confinement
from umbel_operator.tunnel import password_guard
from umbel_operator.tunnel.dial import Entrance


@click.command("join")
@click.argument("bundle", type=click.Path(path_type=Path))
@click.option(
    "--data",
    multiple=True,
    metavar="NAME=PATH",
    help="A dataset: the name by which jobs ask for it, and its file or folder. Writes a site file. May be repeated.",
)
@click.option(
    "--images",
    multiple=True,
    metavar="PATTERN",
    help="With --data: the images that may run, like 'images.example.org/study@*'. May be repeated.",
)
@click.option("--container", metavar="PROGRAM", help="With --data: podman, docker or apptainer. Default: podman.")
@click.option(
    "--site",
    "site_file",
    type=click.Path(path_type=Path),
    help="The site file to write or to use. Default: $UMBEL_SITE, or that of this silo's agent, or "
    "~/.config/umbel/SILO/site.yaml.",
)
@click.option("--start", is_flag=True, help=START_HELP)
@click.option("--cron", is_flag=True, help=CRON_HELP)
@STATE_DIR
def join_command(
    bundle: Path,
    data: tuple[str, ...],
    images: tuple[str, ...],
    container: str | None,
    site_file: Path | None,
    start: bool,
    cron: bool,
    state_dir: Path | None,
) -> None:
    """Join a hub with an invitation bundle.

    Run this command once. It generates the agent's key, which never leaves this machine.

    With --data and --images, it also writes a site file that requires your approval for each job and runs jobs in
    containers. It checks the silo before it uses the invitation. With --start, it then starts the agent. If a step
    fails, run the same command again to continue.

    To use a new bundle later, stop the agent first.
    """
    if (data or images or container) and not (data and images):
        example = "--data patients=/srv/rows --images 'images.example.org/study@*'"
        raise CliError(
            f"{'--images' if data else '--data'} is required; a site file needs both options, for example {example}"
        )
    if cron and not start:
        raise CliError("--cron requires --start")
    try:
        invitation = read_bundle(bundle)
        store = FileStore(state_dir or default_directory(invitation.silo))
        if not (data or site_file or start):
            _join(store, invitation)
            return
        folder = store.path.parent.expanduser().absolute()
        path = (site_file or _find_site_file(invitation.silo, folder)).expanduser().absolute()
        text, site = _read_or_compose(path, invitation.silo, data, images, container or "podman")
        options = [f"--site={path}", f"--backend={backend_of(site, None)}", f"--state-dir={folder}"]
        service = AgentService(site.silo, folder, options, cron).with_installed_variables()
        if start:
            service.check()
        _check_silo(site, path, invitation, folder)
        # The file is written only now, so that a corrected option does not find one that says something else.
        if text:
            first_site_file.create(path, text)
            click.echo(f"wrote the site file {path}")
        _probe(site, path, folder)
        _join_unless_joined(store, invitation)
        found_agent.note_joined_site_file(folder, path)
    except (BundleError, JoinError, DirectoryError, engine.EngineError) as error:
        raise CliError(str(error)) from None
    if start:
        service.start()
    else:
        click.echo("to start its agent, run this command again with --start, or `umbel agent run` in the foreground")


def _find_site_file(silo: str, folder: Path) -> Path:
    if os.environ.get("UMBEL_SITE"):
        return Path(os.environ["UMBEL_SITE"])
    return found_agent.noted_site_file(folder) or first_site_file.default_site_file(silo)


def _read_or_compose(
    path: Path, silo: str, data: tuple[str, ...], images: tuple[str, ...], program: str
) -> tuple[str, SiteFile]:
    """Returns the text that has yet to be written, if any, and what the site file says. Raises CliError or
    SiteError."""
    if data:
        text, site = first_site_file.compose(silo, data, images, program)
        if not os.path.lexists(path):
            return text, site
        first_site_file.require_same(path, site)
        return "", site
    if not os.path.lexists(path):
        raise CliError(f"{path}: site file not found; specify --data and --images to create it, or use another --site")
    site = load(path)
    if site.silo != silo:
        raise CliError(
            f"{path}: the site file is for silo {site.silo}, but the bundle is for silo {silo}; specify that silo's "
            "--site"
        )
    if site.process is None and site.slurm is None:
        remedy = "install the silo's chart with this bundle, or add a process or slurm section"
        raise CliError(f"{path}: the site file is for a silo on Kubernetes; {remedy}")
    return "", site


def _check_silo(site: SiteFile, path: Path, bundle: Bundle, folder: Path) -> None:
    """Checks engine, datasets and the way to the hub, without the invitation's token. Raises CliError at the first
    fault."""
    uses_entrance = is_entrance(bundle.url)
    _require_good([(str(path), route_fault(site, through_entrance=uses_entrance)), check.policy(site)])
    for warning in check.pattern_warnings(site):
        click.echo(warning, err=True)
    if site.container is not None:
        try:
            engine.ask_abilities(site.container.program)
        except engine.EngineError as error:
            fault = error.fault if isinstance(error, engine.UnusableEngine) else str(error)
            other = f"process.container in {path}" if path.exists() else "--container"
            raise CliError(f"{fault}. To use another engine, set it in {other}") from None
    _require_good(asyncio.run(check.backend_needs(check.CheckedAgent(site, folder))))
    if uses_entrance:
        password_guard.install(FileStore(folder).proxy_notes())
        steps = asyncio.run(check.connection(Entrance(bundle.url, bundle.authorities)))
        _require_good([(f"the connection to the hub fails at the step '{step}'", fault) for step, fault in steps])


def _require_good(results: list[check.CheckResult]) -> None:
    for subject, fault in results:
        if fault:
            raise CliError(f"{subject}: {fault}")


def _probe(site: SiteFile, path: Path, folder: Path) -> None:
    """Looks into a job's container if an allowed image is here already. Otherwise the first job's start does that."""
    image = find_allowed_image(site) if site.container is not None else None
    if image is not None and show_confinement(site, folder, image):
        raise CliError(f"no job could run here; correct what is shown above, in {path} or on this machine")


def _join_unless_joined(store: FileStore, bundle: Bundle) -> None:
    stored = asyncio.run(store.load())
    if stored is not None and stored.joined and stored.token_hash == hashed(bundle.token):
        click.echo(f"silo {stored.silo} has already joined the hub at {stored.url}")
        click.echo("if the hub has removed it since, it needs a new invitation")
    else:
        _join(store, bundle)


def _join(store: FileStore, bundle: Bundle) -> None:
    done = asyncio.run(join_once(store, bundle))
    click.echo(f"silo {done.silo} has joined the hub at {done.url}; its access is stored in {store.path}")
