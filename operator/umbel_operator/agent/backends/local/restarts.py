"""Decides when to restart a client that has exited, with exponential backoff as in Kubernetes. Pure."""

from dataclasses import dataclass

from umbel.common import backoff
from umbel.common.contracts import exit_codes
from umbel_operator.agent.values.client_records import ClientStart

FIRST_SECONDS = 1.0
LONGEST_SECONDS = 300.0
STEADY_SECONDS = 600.0  # earlier failures are forgotten once the client has been alive this long


@dataclass(frozen=True, slots=True)
class Restart:
    """The next start of a client.

    Attributes:
        failures: The number of consecutive failures, including the latest.
    """

    at: float
    failures: int


def next_start(start: ClientStart, code: int | None, ended: float) -> Restart:
    """Returns when to restart a client that has exited.

    Args:
        code: The exit code, or None if it is unknown.
    """
    if code == exit_codes.STOPPED:  # not a failure
        return Restart(ended + FIRST_SECONDS, start.failures)
    failures = 1 if ended - start.started >= STEADY_SECONDS else start.failures + 1
    return Restart(ended + backoff.pause(failures, FIRST_SECONDS, LONGEST_SECONDS, fixed=1.0), failures)
