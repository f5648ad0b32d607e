"""Translates errors of the state directory for the hub."""

from collections.abc import Iterator
from contextlib import contextmanager

from umbel.status import reasons
from umbel_operator.agent.values.backend_error import BackendError
from umbel_operator.service import logs


@contextmanager
def reporting_disk_errors() -> Iterator[None]:
    """The error itself, which names the file, is written to the agent's log."""
    try:
        yield
    except OSError as error:
        logs.warning("the state directory cannot be used", error=str(error))
        raise BackendError(
            reasons.STATE_DIRECTORY_UNUSABLE, "the silo's state directory cannot be used", temporary=False
        ) from None
