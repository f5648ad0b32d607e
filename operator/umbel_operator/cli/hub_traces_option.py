"""The option ``--traces`` of ``umbel hub run``, and the options that belong to it."""

from collections.abc import Callable
from ipaddress import ip_network
from typing import Any
from urllib.parse import urlsplit

import click

from umbel.errors import CliError
from umbel_operator.hub.settings import TracingSettings

PORT = click.IntRange(1, 65535)
OPTIONS = (
    click.option(
        "--traces", default="", metavar="URL", help="URL to which the jobs' servers send traces, by OTLP over HTTP."
    ),
    click.option(
        "--traces-headers",
        default="",
        metavar="NAME",
        help="Name of a Secret, in each job's namespace, with HTTP headers.",
    ),
    click.option("--traces-namespace", default="", metavar="NAME", help="Namespace of the collector. Default: any."),
    click.option("--traces-cidr", multiple=True, metavar="CIDR", help="Addresses of the collector. May be repeated."),
    click.option("--traces-port", multiple=True, type=PORT, help="Port of the collector's pods. Default: the URL's."),
)


def options[Command: Callable[..., Any]](command: Command) -> Command:
    """Adds the options. Their values arrive as arguments whose names begin with ``traces``."""
    for option in reversed(OPTIONS):
        command = option(command)
    return command


def read(*, traces: str, **more: Any) -> TracingSettings | None:
    """Returns the settings that --traces and its related options give, or None without --traces.

    Raises:
        CliError: If an option is invalid, or is given without --traces.
    """
    if not traces:
        for name, given in more.items():
            if given:
                raise CliError(f"--{name.replace('_', '-')} requires --traces")
        return None
    if not _is_collector(traces):
        raise CliError("--traces: use the form http://host:port or https://host:port, without a username")
    for cidr in more["traces_cidr"]:
        try:
            ip_network(cidr)
        except ValueError as error:
            raise CliError(f"--traces-cidr: {error}; use a value like 10.1.0.0/16") from None
    where = (more["traces_namespace"], more["traces_cidr"], more["traces_port"])
    return TracingSettings(traces.rstrip("/"), more["traces_headers"], *where)


def _is_collector(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return parts.scheme in ("http", "https") and bool(parts.hostname) and "@" not in url and parts.port != 0
    except ValueError:
        return False
