"""The errors of a Kubernetes API server: how they are read from an answer, and which of them may pass."""

import json
from collections.abc import Awaitable
from typing import Any

import aiohttp

from umbel.errors import UmbelError


class ApiError(UmbelError):
    """A failed request to the API server.

    Attributes:
        status: The HTTP status, or 0 if the server could not be reached.
        fields: The invalid fields. A cluster policy rejects an object with the same status as validation does, but
            names no field.
    """

    def __init__(
        self,
        status: int,
        reason: str,
        message: str,
        retry_after: float | None = None,
        fields: tuple[str, ...] = (),
    ) -> None:
        super().__init__(f"{status} {reason}: {message}" if status else f"unreachable: {message}")
        self.status = status
        self.reason = reason
        self.message = message
        self.retry_after = retry_after
        self.fields = fields

    @property
    def temporary(self) -> bool:
        """Whether the same request may succeed later."""
        return self.status in (0, 401, 403, 404, 408, 409, 410, 429) or self.status >= 500


def error_of(response: aiohttp.ClientResponse, text: str) -> ApiError:
    try:
        status = json.loads(text)
        reason = status.get("reason") or response.reason or ""
        message = status.get("message") or ""
        causes = (status.get("details") or {}).get("causes") or ()
        fields = tuple(cause["field"] for cause in causes if cause.get("field"))
    except ValueError, AttributeError:
        reason = response.reason or ""
        message = text[:300]
        fields = ()
    after = response.headers.get("Retry-After", "")
    return ApiError(response.status, reason, message, float(after) if after.isdecimal() else None, fields)


async def or_none(call: Awaitable[Any]) -> dict[str, Any] | None:
    """Returns the object that the call answers with, or None if there is no such object."""
    try:
        return dict(await call)
    except ApiError as error:
        if error.status == 404:
            return None
        raise
