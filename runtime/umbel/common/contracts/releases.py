"""Which releases of Umbel work with this one.

The operator refuses an agent or a server outside this window, and the server refuses an older Python client. So no
other code has to allow for a release before `OLDEST_SUPPORTED`.
"""

from typing import Final

from packaging.version import Version

# The minor release before this one. When you raise it, delete the code that is marked for the release that it drops.
OLDEST_SUPPORTED: Final = "0.11"


def minor_release(version: str) -> tuple[int, int]:
    """Returns the major and minor number of a version. Text that is no version comes before every release."""
    try:
        parsed = Version(version)
    except ValueError:
        return (0, 0)
    return (parsed.major, parsed.minor)


def is_too_old(version: str) -> bool:
    return minor_release(version) < minor_release(OLDEST_SUPPORTED)


def is_newer(version: str, *, than: str) -> bool:
    """Whether a version belongs to a later minor release. The patch releases of one minor release mix freely."""
    return minor_release(version) > minor_release(than)
