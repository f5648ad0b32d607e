"""The error of a backend or a store, in a form that may be reported to the hub."""

from umbel.errors import UmbelError

TROUBLE_SECONDS = 20.0


class BackendError(UmbelError):
    """Raised when a backend could not carry out an action.

    Attributes:
        reason: A constant that is reported to the hub.
        message: Also reported to the hub, so it must not reveal anything about the silo. The cause is in the agent's
            log.
        patience: Seconds to wait for the problem to resolve itself before it is reported to the hub.
    """

    def __init__(self, reason: str, message: str, *, temporary: bool, patience: float = TROUBLE_SECONDS) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message
        self.patience = patience if temporary else 0.0
