"""``umbel agent service``: keeps an agent running after its user has logged out."""

import asyncio
import os
import re
import shlex
import socket
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import click

from umbel.cli.options import OUT
from umbel.errors import CliError
from umbel_operator.agent.backends import selection
from umbel_operator.agent.maintenance import installed_service, service
from umbel_operator.agent.maintenance.first_heartbeat import await_first_heartbeat
from umbel_operator.agent.maintenance.service_managers import (
    CRON_LOCK,
    CronManager,
    ServiceError,
    ServiceManager,
    SystemdManager,
)
from umbel_operator.agent.settings import site
from umbel_operator.agent.storage.directory import DirectoryError, StateDirectory, default_directory
from umbel_operator.agent.values.printable import printable
from umbel_operator.cli.agent.agent_state import backend_of, site_to_run
from umbel_operator.cli.output import is_special, writing

HELP = """Install the agent as a service that survives reboots.

Accepts the options of `umbel agent run`, and writes a systemd user unit, or with --cron a script for your crontab. The
agent then keeps running after you log out. With --start, the command also starts or restarts the agent. Without
--start, it prints the commands that do so.

The service inherits this shell's PATH, proxy and container settings. With --start, it also keeps existing settings that
this shell does not have. To drop those settings, first run the command without --start.
"""
CRON_HELP = "Use cron, for a machine on which systemd runs no user services."
HAND_GIVEN = ("--hub", "--join", "--audit-log", "--http")  # options that no default brings back
MACHINE_ID = Path("/etc/machine-id")
START_HELP = "Start the agent as a service, and wait for its first heartbeat to reach the hub."


@dataclass(frozen=True, slots=True)
class AgentService:
    """The systemd unit or cron script that keeps one agent running.

    Attributes:
        folder: The agent's state directory.
        options: The options of `umbel agent run`, with absolute paths.
        hub: The hub's kubeconfig, if ``options`` names one.
        inherited: Environment variables taken from the installed service.
    """

    silo: str
    folder: Path
    options: Sequence[str]
    cron: bool
    hub: Path | None = None
    inherited: Mapping[str, str] = field(default_factory=dict)

    @property
    def manager(self) -> ServiceManager:
        return CronManager(self.folder) if self.cron else SystemdManager(self.silo, self.folder)

    @property
    def text(self) -> str:
        """The unit or the script, with this shell's variables."""
        # A service starts in the home directory. Without -P, a secrets.py there would hide the standard library's.
        words = [sys.executable, "-P", "-m", "umbel", "agent", "run", *self.options]
        variables = {**self.inherited, **_environment()}
        if self.cron:
            return service.script(words, variables)
        return service.unit(self.silo, words, variables, SystemdManager(self.silo, self.folder).log_file, self._hosts())

    def _hosts(self) -> list[str]:
        """Identifies this machine. Its ID survives a rename, but login nodes that boot one image may share it."""
        hosts = [socket.gethostname()]
        if "--backend=slurm" not in self.options:
            with suppress(OSError):
                hosts += MACHINE_ID.read_text().split()
        return hosts

    def with_installed_variables(self) -> AgentService:
        """Keeps the installed service's variables that this shell lacks, so that a restart works from any shell."""
        try:
            installed = service.read_variables(self.manager.file.read_text(errors="replace"))
        except OSError:  # there is no service yet, or `check` reports the error
            return self
        inherited = {}
        for name, value in installed.items():
            # An old https_proxy must not override the shell's HTTPS_PROXY, or the reverse.
            inherited[name] = os.environ.get(name.swapcase(), value) if name.lower().endswith("_proxy") else value
        return replace(self, inherited=inherited)

    def write(self, path: Path) -> Callable[[str], None]:
        """Writes the unit or the script. Returns the function that prints further messages."""
        if self.cron:
            return _write(path, self.text, 0o700)
        say = _write(path, self.text, 0o600)
        new_groups = ", ".join(map(str, sorted(installed_service.groups_that_systemd_lacks())))
        if new_groups:
            remedy = f"reboot, or have root run: systemctl restart user@{os.getuid()}"
            say(
                f"warning: systemd has not seen your new groups ({new_groups}), so the agent will run without them; "
                f"{remedy}"
            )
        return say

    def check(self) -> None:
        """Checks that the service can be installed, without changing anything.

        Raises:
            CliError: If the service could not be started, would be the agent's second service, or would lose a setting
                such as its --hub.
        """
        manager = self.manager
        installed = installed_service.service_files(self.silo, self.folder)
        for other in (file for file in installed if file != manager.file):
            remedy = "remove --cron" if self.cron else "add --cron"
            raise CliError(
                f"{other}: this agent already has a service; {remedy}, or stop the agent and remove that file"
            )
        if manager.file.exists() and not installed:
            raise CliError(
                f"{manager.file}: this service uses another state directory; specify that directory, or add --cron"
            )
        try:
            manager.check()
            before = manager.file.read_text(errors="replace") if installed else ""
        except (ServiceError, OSError) as error:
            raise CliError(str(error)) from None
        losses = ". It would also lose ".join(_describe_losses(before, self.text))
        if losses:
            only_writing = shlex.join(["umbel", "agent", "service", *self.options, *["--cron"] * self.cron])
            raise CliError(f"{manager.file}: would lose {losses}. To drop them all, first run `{only_writing}`")

    def start(self) -> None:
        """Starts or restarts the agent, and waits for its heartbeat. A new service that does not get that far is
        removed again. Raises CliError."""
        manager = self.manager
        is_new = not manager.file.exists()
        try:
            manager.stop()
            with closing(StateDirectory(self.folder)) as directory:
                directory.hold()  # fails while an agent runs that is not the service's
            self.write(manager.file)
            fault = self._start_and_wait(manager)
            if fault and is_new:
                list(installed_service.remove_service(self.silo, self.folder))
                fault += "; its service was removed again"
        except (DirectoryError, ServiceError, OSError) as error:
            raise CliError(str(error)) from None
        if fault:
            raise CliError(f"{fault}. Its log: {manager.log}")
        click.echo(f"the agent is running and connected to the hub; its log: {manager.log}")
        warning = manager.outlast_logout()
        if warning:
            click.echo(f"warning: {warning}", err=True)

    def _start_and_wait(self, manager: ServiceManager) -> str:
        """Returns what has gone wrong, or ""."""
        began = time.time()
        try:
            manager.start()
        except ServiceError as error:
            return f"the agent was not started: {error}"
        fault = asyncio.run(await_first_heartbeat(self.folder, self.hub, began, manager.is_running))
        last_line = manager.read_last_log_line() if fault else ""
        return f"{fault} ({printable(last_line)})" if last_line else fault


def command(run: click.Command) -> click.Command:
    """Builds the command `umbel agent service`, which accepts all options of the command ``run``."""
    service_options = [
        click.Option(["--start"], is_flag=True, help=START_HELP),
        click.Option(["--cron"], is_flag=True, help=CRON_HELP),
        click.Option(
            [*OUT, "output"], type=click.Path(path_type=Path), help="File to write. Default: where systemd looks."
        ),
    ]

    def write(start: bool, cron: bool, output: Path | None, **options: Any) -> None:
        # The service gets these as options, because it will not have this shell's variables.
        options["site_file"], options["state_dir"] = site_to_run(options["site_file"], options["state_dir"])
        site_settings = site.load(options["site_file"])
        options["backend"] = backend_of(site_settings, options["backend"])
        names = ("hub_secret", "kubeconfig", "context", "namespace")
        selection.check_options(options["backend"], {f"--{name.replace('_', '-')}": options[name] for name in names})
        if options["context"] and options["kubeconfig"] is None:
            raise CliError("--context: a service does not have this shell's KUBECONFIG; also specify --kubeconfig")
        folder = (options["state_dir"] or default_directory(site_settings.silo)).expanduser().absolute()
        agent = AgentService(site_settings.silo, folder, list(_words(run, options)), cron, options["hub"])
        if not start:
            _write_and_advise(agent, output)
        elif output or options["hub_secret"]:
            raise CliError(
                "--start cannot be combined with -o or --hub-secret; remove --start and run the printed commands"
            )
        else:
            agent = agent.with_installed_variables()
            agent.check()
            agent.start()

    return click.Command("service", params=[*run.params, *service_options], callback=write, help=HELP)


def _write_and_advise(agent: AgentService, output: Path | None) -> None:
    manager = agent.manager
    if agent.cron:
        path = (output or manager.file).absolute()
        say = agent.write(path)
        say("to start it within five minutes, and whenever it is not running, add this line with `crontab -e`:")
        say(f"  {service.crontab(str(path), str(agent.folder / CRON_LOCK), manager.log)}")
    else:
        name = manager.file.stem
        say = agent.write(output or manager.file)
        say("to start it, now and whenever this machine starts:")
        say("  loginctl enable-linger")
        say("  systemctl --user daemon-reload")
        say(f"  systemctl --user enable --now {name}")
        say(f"if it is already running, also: systemctl --user restart {name}")
    say(f"its log: {manager.log}")
    if output is None:
        say("with --start, this command does all that itself")


def _environment() -> dict[str, str]:
    """Returns this shell's variables with absolute paths, because a service starts in another folder."""
    environment = dict(os.environ)
    for name, value in os.environ.items():
        if value and name in service.PATHS:
            environment[name] = _absolute(value)
        elif name in service.PATH_LISTS:
            environment[name] = os.pathsep.join(_absolute(path) for path in value.split(os.pathsep) if path)
    return environment


def _absolute(path: str) -> str:
    return str(Path(os.path.expanduser(path)).absolute())


def _words(run: click.Command, given: Mapping[str, Any]) -> Iterator[str]:
    """Yields the options as they were given, with absolute paths."""
    for option in run.params:
        value = given.get(option.name or "")
        if isinstance(value, Path):
            yield f"{option.opts[-1]}={value.expanduser().absolute()}"
        elif value:
            yield f"{option.opts[-1]}={value}"


def _write(path: Path, text: str, mode: int) -> Callable[[str], None]:
    """Returns the function that prints messages: to standard error if the file is a device or a pipe, such as
    /dev/stdout."""
    try:
        before = path.read_text(errors="replace") if path.is_file() and not is_special(path) else ""
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with writing(path, mode) as file:
            file.write(text.encode())
    except OSError as error:
        raise CliError(f"{path}: cannot be written ({error.strerror}); specify another file with -o") from error
    say = partial(click.echo, err=is_special(path))
    say(f"wrote {path}")
    for loss in _describe_losses(before, text):
        say(f"warning: it no longer has {loss}")
    return say


def _describe_losses(before: str, text: str) -> Iterator[str]:
    """Yields the variables and the options that only the earlier unit or script has, and how to keep them."""
    needed = _variables(before)
    # A login's own folder is no loss: systemd sets it itself, and `service.script` leaves it out.
    if "XDG_RUNTIME_DIR=/run/user/" in before:
        needed.discard("XDG_RUNTIME_DIR")
    lost = ", ".join(sorted(needed - _variables(text)))
    if lost:
        yield f"{lost}; to keep them, set them in this shell and run this command again"
    lost = ", ".join(option for option in HAND_GIVEN if f"{option}=" in before and f"{option}=" not in text)
    if lost:
        yield f"{lost}; to keep them, pass them to `umbel agent service`"


def _variables(text: str) -> set[str]:
    """Returns the names of the variables that a unit or a script sets."""
    return set(re.findall(r'^(?:Environment="|export )(\w+)=', text, re.MULTILINE))
