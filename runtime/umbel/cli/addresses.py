"""Types of options that take an address."""

from urllib.parse import urlsplit

import click

from umbel.errors import CliError
from umbel.wire.address import MAX_PORT, AddressError, split


class Url(click.ParamType):  # type: ignore[type-arg]  # generic since click 8.4 only
    """An option's value of the form ``grpcs://host:port``. The port may be left out."""

    name = "url"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            parts = urlsplit(value)
            well_formed = bool(parts.scheme and parts.hostname and "://" in value)
            well_formed &= parts.port is None or parts.port <= MAX_PORT
        except ValueError:  # an invalid port, or a bracket that is not closed
            well_formed = False
        if not well_formed:
            raise CliError(f"{_option(param)} {value}: invalid address; use the form grpcs://host:8443")
        return value


class Urls(click.ParamType):  # type: ignore[type-arg]  # generic since click 8.4 only
    """One URL, or several with commas between them."""

    name = "url"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, ...]:
        return tuple(Url().convert(url, param, ctx) for url in value.split(","))


class Address(click.ParamType):  # type: ignore[type-arg]  # generic since click 8.4 only
    """An option's value of the form ``host:port``."""

    name = "host:port"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        host_and_port(_option(param), value)
        return value


def host_and_port(option: str, value: str) -> tuple[str, int]:
    """Reads the ``host:port`` of an option. Raises CliError."""
    try:
        return split(value)
    except AddressError as error:
        raise CliError(f"{option} {error}") from None


def _option(param: click.Parameter | None) -> str:
    return param.opts[0] if param else "the address"
