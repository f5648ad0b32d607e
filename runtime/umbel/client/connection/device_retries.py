"""Spaces a device's attempts to reach its server, and explains a failure that a certificate's dates have caused.

A device may be locked out, or wait for the next job, for months on a metered link. Its pauses therefore grow until it
makes at most four attempts an hour, which still finds a new job within 20 minutes.
"""

import time

from umbel.client.eligibility.gate import format_time
from umbel.common.backoff import Backoff, pause

LONGEST_SECONDS = 19 * 60.0
FIXED_SHARE = 0.8  # of a long pause, so that the longest ones last at least 15 minutes
EARLY_FAILURES = 7  # until then the pauses are a silo's, which spread the fleet's return after a server restart


class DeviceBackoff(Backoff):
    """The pauses between a device's connection attempts."""

    def __init__(self, first: float = 0.5, longest: float = LONGEST_SECONDS) -> None:
        super().__init__(first, longest)

    def next(self) -> float:
        self._failures += 1
        fixed = FIXED_SHARE if self._failures > EARLY_FAILURES else 0.0
        return pause(self._failures, self._first, self._longest, fixed)


def explain_certificate(cause: str) -> str | None:
    """Returns a message if a TLS handshake failed on the dates of the server's certificate chain, or else None.

    Args:
        cause: A transport's error text. OpenSSL and gRPC's BoringSSL use the same words.
    """
    clock = f"this device's clock says {format_time(time.time())}"
    if "certificate has expired" in cause:
        remedy = "correct the clock, or have the hub's administrator renew the certificate"
        return f"the certificate of the server or of its CA has expired, and {clock}; {remedy}"
    if "certificate is not yet valid" in cause:
        return f"the certificate of the server or of its CA is not yet valid, and {clock}; check the clock"
    return None
