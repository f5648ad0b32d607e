"""Finds the transport for a URL by its scheme, among the installed entry points. Any package can add one."""

from importlib import metadata
from typing import cast
from urllib.parse import urlsplit

from umbel.wire.transport import Transport, TransportError

ENTRY_POINTS = "umbel.transports"


def transport_for(url: str) -> Transport:
    """Returns an instance of the transport that is registered for the URL's scheme.

    Raises TransportError, which is not worth a retry, if no transport is registered or it cannot be imported.
    """
    scheme = urlsplit(url).scheme
    entry_points = {point.name: point for point in metadata.entry_points(group=ENTRY_POINTS)}
    if scheme not in entry_points:
        known = ", ".join(f"{name}://" for name in sorted(entry_points)) or "none"
        raise TransportError(f"{url}: no transport for {scheme or 'no'}://; installed: {known}", retry=False)
    try:
        return cast(Transport, entry_points[scheme].load()())
    except (ImportError, AttributeError) as error:
        raise TransportError(
            f"{url}: transport {entry_points[scheme].value} cannot be loaded: {error}", retry=False
        ) from error
