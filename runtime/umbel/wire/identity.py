"""Finds out which member of a job a caller is, from its certificate."""

from collections.abc import Sequence

SPIFFE = "spiffe://"
DEVICE = "umbel-device"  # the header, or the gRPC metadata, with which a device of a pool gives its name

UNNAMED = f"the certificate must name one silo and nothing else, or a pool; then {DEVICE} must name the device"


def member_of(names: Sequence[bytes], uris: Sequence[bytes], trust_domain: str, device: str) -> str | None:
    """Returns the name of a silo, or the name of a device as ``<pool>/<device>``.

    Returns None unless the certificate has exactly one subject alternative name, a URI
    ``spiffe://<trust-domain>/silo/<name>`` or ``…/pool/<name>``.

    Args:
        names: The subject alternative names of all types, without their types.
        uris: The names of type URI. A DNS name may look like a URI, so the name has to be in this list too.
        device: The name that the caller gives itself. Needed only for a pool, whose devices all share one certificate.
    """
    if len(names) != 1 or list(uris) != list(names):
        return None
    try:
        text = names[0].decode("ascii")
    except UnicodeDecodeError:
        return None
    kind, _, name = text.removeprefix(f"{SPIFFE}{trust_domain}/").partition("/")
    if not text.startswith(f"{SPIFFE}{trust_domain}/") or not name or "/" in name:
        return None
    if kind == "pool" and is_random_name(device):
        return f"{name}/{device}"
    return name if kind == "silo" else None


def is_random_name(name: str) -> bool:
    """Whether a name can have been drawn at random, as those of devices and of sessions over HTTP have to be."""
    return 16 <= len(name) <= 64 and name.isascii() and name.isalnum()
