"""The errors for a result of the user's code that cannot be sent."""

from umbel.common.contracts.failure_codes import UPDATE_NOT_FINITE
from umbel.errors import UmbelError


class ReturnError(UmbelError, ValueError):
    """The error for a result of the user's code that cannot be sent. Its text is one line for the silo's log."""


class NotFiniteError(ReturnError):
    """The error for a result that has NaN or infinity. A job's author may learn this name, and never the text."""

    code = UPDATE_NOT_FINITE
