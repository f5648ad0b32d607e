"""Lets an agent try again without its usual pauses."""

from umbel_operator.agent.values.backend_error import BackendError


class Impatient(BackendError):
    def __init__(self, reason: str, message: str, *, temporary: bool) -> None:
        super().__init__(reason, message, temporary=temporary, patience=0)
