"""Repeats the requests of a long wait while the hub's API server restarts, or until an expired login is renewed."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable

from umbel_operator.kube import ApiError, Kube
from umbel_operator.kube.kubeconfig import AccessError

PAUSE_SECONDS = 1.0
RECOVERY_SECONDS = 60.0  # a restarted API server refuses everybody until it has loaded the accounts and their roles
LOGIN_SECONDS = 3600.0  # a pipeline whose credentials nobody renews has to end
LOGIN_PAUSE_SECONDS = 5.0  # each try runs the credential plugin
UNAVAILABLE = (0, 408, 429, 502, 503, 504)


class OutageRetrier:
    """The requests of one wait. ``notify`` gets a line for the user when a trouble begins. No request is repeated after
    ``deadline``, on the monotonic clock."""

    def __init__(self, kube: Kube, notify: Callable[[str], None], deadline: float = math.inf) -> None:
        self.kube = kube
        self.notify = notify
        self.deadline = deadline
        self._recovers_until = -math.inf
        self._was_logged_in = False

    async def call[T](self, request: Callable[[], Awaitable[T]], *, uses_pods: bool = False) -> T:
        """Sends ``request``, and retries it during an outage.

        Args:
            uses_pods: Whether the request runs a command in a pod. Status 500 may then mean that the command has failed
                permanently.

        Raises:
            ApiError: If the error is not temporary, or the deadline has passed.
            AccessError: Likewise, for an error of the login.
        """
        login_ends_at = math.inf
        has_checked_readiness = False
        last_notice = ""
        while True:
            try:
                answer = await request()
                self._was_logged_in = True
                return answer
            except (ApiError, AccessError) as error:
                status = error.status if isinstance(error, ApiError) else 401
                now = time.monotonic()
                pause = PAUSE_SECONDS
                notice = "the hub's API server is unavailable; waiting for it"
                if now > self.deadline:
                    raise
                if status in UNAVAILABLE or (status >= 500 and not uses_pods):
                    self._recovers_until = now + RECOVERY_SECONDS
                elif status in (401, 403) and now < self._recovers_until:
                    pass
                elif status == 403 and not has_checked_readiness:
                    # A quick restart may fall between two requests, so that this refusal is the only sign of it.
                    has_checked_readiness = True
                    if await self._is_starting():
                        self._recovers_until = now + RECOVERY_SECONDS
                    continue
                elif status == 401 and self._was_logged_in and now < login_ends_at:
                    login_ends_at = min(login_ends_at, now + LOGIN_SECONDS)
                    pause = LOGIN_PAUSE_SECONDS
                    notice = "the login to the hub has expired; log in again within an hour, to keep waiting"
                else:
                    raise
            if notice != last_notice:
                self.notify(notice)
                last_notice = notice
            await asyncio.sleep(pause)

    async def _is_starting(self) -> bool:
        """Whether the API server is unavailable or still starting, according to /readyz.

        Everybody may read /readyz. An API server refuses that path, by name, only while it has no roles yet.
        """
        try:
            await self.kube.request("GET", "/readyz")
        except ApiError as error:
            return error.status == 0 or error.status >= 500 or (error.status == 403 and "/readyz" in error.message)
        except ValueError:  # its answer "ok" is no JSON
            pass
        return False
