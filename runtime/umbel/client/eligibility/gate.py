"""Decides whether a device may use the network: it has to be eligible, have its data, and hold a valid certificate.

Every check is local, so a device that has to wait sends nothing.
"""

import asyncio
import datetime
import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from umbel.client.eligibility.guard import POLL_SECONDS, EligibilityGuard

log = logging.getLogger("umbel.client")


class Obstacle(NamedTuple):
    """A reason not to connect. It is logged once for each ``kind``, since the text may contain the current time."""

    kind: str
    text: str
    level: int = logging.INFO


class Gate:
    """The conditions under which a device connects.

    Args:
        data: The value of --data.
        certificate: The device's certificate. It is read at each check, so a renewal needs no restart.
        every: The seconds between two checks.
    """

    def __init__(
        self,
        guard: EligibilityGuard | None = None,
        data: Path | None = None,
        certificate: Path | None = None,
        *,
        every: float = POLL_SECONDS,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self.every = every
        self._guard = guard
        self._data = data
        self._certificate = certificate
        self._clock = clock
        self._logged_kind = ""

    async def find_obstacle(self) -> Obstacle | None:
        """Returns the first reason not to connect now, or None."""
        obstacle = self._check_certificate() or self._check_data()
        if obstacle is None and self._guard is not None and (reason := await self._guard.objection()):
            return Obstacle("ineligible", f"this device is not eligible now: {reason}")
        return obstacle

    async def wait_until_open(self) -> None:
        """Returns when the device may connect."""
        while obstacle := await self.find_obstacle():
            if obstacle.kind != self._logged_kind:
                self._logged_kind = obstacle.kind
                log.log(obstacle.level, "%s; waiting without a connection", obstacle.text)
            await asyncio.sleep(self.every)
        self._logged_kind = ""

    def _check_data(self) -> Obstacle | None:
        if self._data is None:
            return None
        try:
            if not self._data.is_file():
                self._data.stat()
                return None
            with self._data.open("rb") as file:  # the files in /proc have content, but no size
                fault = "" if file.read(1) else "the file is empty"
        except OSError as error:
            fault = error.strerror or str(error)
        return Obstacle("data", f"this device has no data yet (--data {self._data}: {fault})") if fault else None

    def _check_certificate(self) -> Obstacle | None:
        if self._certificate is None:
            return None
        from umbel.wire import pki  # imports cryptography, which named silos do not need

        path = self._certificate
        try:
            start, end = pki.validity(path.read_bytes())
        except (OSError, ValueError) as error:
            return Obstacle("unreadable", f"{path}: cannot read the pool's certificate ({error})", logging.ERROR)
        now = self._clock()
        clock = f"this device's clock says {format_time(now)}"
        if now > end:
            fault = f"the pool's certificate expired on {format_time(end)}, and {clock}"
            return Obstacle(
                "expired", f"{path}: {fault}; install the renewed certificate, or correct the clock", logging.ERROR
            )
        if now < start:
            fault = f"the pool's certificate is not valid until {format_time(start)}, and {clock}"
            return Obstacle("early", f"{path}: {fault}; check the clock", logging.ERROR)
        return None


def format_time(seconds: float) -> str:
    return f"{datetime.datetime.fromtimestamp(seconds, datetime.UTC):%Y-%m-%d %H:%M} UTC"
