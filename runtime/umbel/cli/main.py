"""The command ``umbel``.

A subcommand is imported only when it is called, so that processes start quickly. Other packages add subcommands in the
entry-point group ``umbel.commands``.
"""

import contextlib
import errno
import importlib
import os
import sys
import traceback
from collections.abc import Iterator
from importlib import metadata
from typing import Any

import click

from umbel.cli import streams
from umbel.cli.help_sections import write_sections
from umbel.common.contracts import exit_codes, log_levels
from umbel.common.imports import without_collection
from umbel.common.processes import forks, lifeline
from umbel.errors import CliError

ENTRY_POINTS = "umbel.commands"
FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)

# name -> (location, help). The help is here so that `umbel --help` imports no subcommand.
BUILT_IN = {
    "new": ("umbel.cli.new:new_command", "Create a job from a template or an existing script."),
    "run": ("umbel.cli.run:run_command", "Run a job on this machine, with one process per silo."),
    "join": ("umbel.cli.join:join_command", "Join a run on another machine as a silo."),
    "simulate": ("umbel.cli.simulate:simulate_command", "Simulate a job in virtual time, with any number of clients."),
    "compare": ("umbel.cli.compare:compare_command", "Simulate several jobs and compare their results."),
    "initial": ("umbel.cli.initial:initial_command", "Create the initial model for a script that needs a GPU."),
    "build": ("umbel.cli.build:build_command", "Build and push a job's container image."),
    "submit": ("umbel.cli.submit:submit_command", "Run a job on a hub and download its results."),
    "server": ("umbel.cli.server:server_command", "Run a job's server."),
    "client": ("umbel.cli.client:client_command", "Run a job's client for one silo or device."),
    "conformance": ("umbel.cli.conformance:conformance_command", "Test a client against the protocol."),
    "report": ("umbel.cli.report:report_command", "Regenerate the HTML report of a run."),
    "export": ("umbel.cli.export:export_command", "Export a model to a folder that loads without Umbel."),
    "verify": ("umbel.cli.verify:verify_command", "Verify a model file against its record."),
    "table": ("umbel.cli.table:table_command", "Show how Umbel reads a table file."),
}

# The sections of `umbel --help`.
ROLES = {
    "Develop a job on this machine": ("new", "run", "join", "simulate", "compare", "report", "export", "verify"),
    "Run a job on a hub": ("submit", "initial", "build", "status", "logs", "model"),
    "Run the hub": ("hub", "silo", "pool"),
    "Run a silo": ("agent", "table"),
    "Run or test a single process": ("server", "client", "conformance"),
}

OF_THE_OPERATOR = ("agent", "hub", "logs", "model", "pool", "silo", "status")
INSTALL_OPERATOR = (
    "needs the package umbel-operator; install it with `pip install ./operator` in Umbel's repository, "
    "or from its wheel (docs/install.md)"
)

# Errors that a user can correct. They are found by name, so that their modules need not be imported here.
USER_ERRORS = (
    ("umbel.errors", "CliError"),
    ("umbel.manifest.errors", "JobError"),
    ("umbel.aggregation.strategy", "StrategyError"),
    ("umbel.wire.transport", "TransportError"),
)


class Commands(click.Group):
    """The built-in commands, and those of other packages, which cannot replace a built-in one."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        with _exit_on_closed_pipe():  # --help and --version print here
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        with _exit_on_closed_pipe():
            return super().invoke(ctx)

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [*BUILT_IN, *sorted(_plugged_in())]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in BUILT_IN:
            return _load(cmd_name, BUILT_IN[cmd_name][0])
        point = _plugged_in().get(cmd_name)
        if point is None and cmd_name in OF_THE_OPERATOR and not ctx.resilient_parsing:
            raise CliError(f"`umbel {cmd_name}` {INSTALL_OPERATOR}")
        return None if point is None else _load(cmd_name, point.value)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        helps = {name: text for name, (_, text) in BUILT_IN.items()}
        for name, point in sorted(_plugged_in().items()):
            try:
                helps[name] = _load(name, point.value).get_short_help_str(limit=80)
            except CliError as error:
                helps[name] = f"({error})"
        write_sections(formatter, ROLES, helps)


@contextlib.contextmanager
def _exit_on_closed_pipe() -> Iterator[None]:
    """Click and rich would exit with 1, which means that the job has Failed."""
    try:
        yield
    except BrokenPipeError:
        if streams.is_reader_gone():
            raise click.exceptions.Exit(exit_codes.CLOSED_PIPE) from None
        with contextlib.suppress(OSError):  # the error is from a socket or a child process
            traceback.print_exc()
        raise click.exceptions.Exit(exit_codes.FAULT) from None
    except SystemExit as error:
        if error.code == 1 and isinstance(error.__context__, BrokenPipeError):  # rich has replaced the pipe already
            raise click.exceptions.Exit(exit_codes.CLOSED_PIPE) from None
        raise


def _plugged_in() -> dict[str, metadata.EntryPoint]:
    return {p.name: p for p in metadata.entry_points(group=ENTRY_POINTS) if p.name not in BUILT_IN}


def _load(name: str, location: str) -> click.Command:
    module, _, attribute = location.partition(":")
    try:
        with without_collection():
            command = getattr(importlib.import_module(module), attribute)
    except (ImportError, AttributeError) as error:
        raise CliError(f"command {name!r} cannot be loaded: {error}") from error
    if not isinstance(command, click.Command):
        raise CliError(f"command {name!r} cannot be loaded: {location} is not a click command")
    return command


@click.group(cls=Commands, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.version_option(package_name="umbel", message="umbel %(version)s")
def umbel() -> None:
    """Federated learning in production: one FederatedJob, from a laptop to many clusters.

    To get started, run `umbel new my-job` and `umbel run my-job`. To run the job on a hub, use `umbel submit my-job`.
    """
    level = os.environ.get(log_levels.VARIABLE)
    if level and level not in log_levels.LEVELS:  # also for a command that only passes the variable on
        raise CliError(f"{log_levels.VARIABLE}: {level!r} is no log level; use one of {', '.join(log_levels.LEVELS)}")


def main(arguments: list[str] | None = None) -> None:
    """Run the command line, and exit with its code."""
    lifeline.hold()
    forks.inherit()
    streams.show_everything()
    code = run(arguments)
    sys.exit(exit_codes.CLOSED_PIPE if streams.discard_unread() else code)


def run(arguments: list[str] | None = None) -> int:
    """Returns the exit code. A user's error is printed as one line, and a fault of the program with its traceback."""
    try:
        code = umbel.main(arguments, prog_name="umbel", standalone_mode=False)
    except click.Abort, KeyboardInterrupt:
        return exit_codes.INTERRUPTED
    except click.ClickException as error:
        with contextlib.suppress(OSError):
            error.show()
        return error.exit_code
    except BrokenPipeError:
        return exit_codes.CLOSED_PIPE
    except SystemExit:
        raise
    except BaseException as error:  # Python would exit with 1, for example after asyncio's CancelledError
        if isinstance(error, _user_errors()):
            _say(str(error))
            return exit_codes.MISCONFIGURED
        if isinstance(error, OSError) and error.errno in FULL:
            written = error.filename2 or error.filename  # a copy names its source first, and a write names no file
            place = f"{written}: " if written else ""
            _say(f"{place}{error.strerror}; free up disk space, then try again")
            streams.keep_going()  # so that printing the rest does not fail again
            return exit_codes.UNUSABLE_DISK
        with contextlib.suppress(OSError):
            traceback.print_exc()
        return exit_codes.FAULT
    return code if isinstance(code, int) else 0


def _say(fault: str) -> None:
    for line in fault.splitlines():
        with contextlib.suppress(OSError):
            click.echo(f"umbel: {line}", err=True)


def _user_errors() -> tuple[type[BaseException], ...]:
    loaded = ((sys.modules.get(module), name) for module, name in USER_ERRORS)
    return tuple(getattr(module, name) for module, name in loaded if module is not None)
