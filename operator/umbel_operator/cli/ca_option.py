"""Reads the options that name the CAs of an API server's outer address."""

import ssl
from pathlib import Path

from umbel.errors import CliError


def read_ca_bundle(option: str, named: str) -> str:
    """Returns PEM, or "" for the public CAs. Raises CliError for a file without CAs."""
    if named == "system":
        return ""
    remedy = "specify a PEM file with the CAs for that address, or `system` for the public CAs"
    try:
        text = Path(named).read_text()
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except OSError as error:  # includes SSLError
        raise CliError(f"{option} {named}: {error.strerror or error}; {remedy}") from None
    except ValueError as error:
        raise CliError(f"{option} {named}: not a valid PEM file ({error}); {remedy}") from None
    return text
