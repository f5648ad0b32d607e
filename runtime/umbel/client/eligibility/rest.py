"""Keeps on disk how long the server has told a device to stay away. The server cannot recognize a device, so one that
is started again has to know this itself."""

import asyncio
import contextlib
import json
import logging
import time
from collections.abc import Callable
from pathlib import Path

from umbel.common.files import replace

log = logging.getLogger("umbel.client")

CHECK_SECONDS = 60.0


class Rest:
    """A pause that the server has asked a device to take, stored on disk.

    ``server`` is the name of the job's server. A pause that another job has asked for does not count.
    """

    def __init__(self, state: Path, server: str, clock: Callable[[], float] = time.time) -> None:
        self._file = state / "rest.json"
        self._server = server
        self._clock = clock

    def begin(self, seconds: float) -> None:
        """Stores a pause, unless a longer one is stored."""
        if seconds <= self.seconds_left():
            return
        try:
            self._file.parent.mkdir(parents=True, exist_ok=True)
            record = {"server": self._server, "since": self._clock(), "seconds": seconds}
            replace(self._file, json.dumps(record).encode(), durable=True)
        except OSError as error:
            log.warning("%s cannot be written: %s; a restart would end this rest period", self._file, error.strerror)

    async def wait(self, every: float = CHECK_SECONDS) -> None:
        """Returns when the stored pause is over.

        A device may boot with a clock that is behind, so the clock is read again meanwhile. If it stays behind, the
        pause is taken once more in full.
        """
        now = asyncio.get_running_loop().time
        latest_end = now() + self.seconds_left()
        while (left := min(self.seconds_left(), latest_end - now())) > 0:  # noqa: ASYNC110 - a clock has no event
            await asyncio.sleep(min(left, every))
        if self.seconds_left():
            with contextlib.suppress(OSError):
                self._file.unlink()

    def seconds_left(self) -> float:
        """Returns how much longer the device has to stay away.

        It is never more than the server has asked for, even if the clock was set back.
        """
        try:
            stored = json.loads(self._file.read_bytes())
            left = float(stored["seconds"]) - max(0.0, self._clock() - float(stored["since"]))
            return max(0.0, left) if stored["server"] == self._server else 0.0
        except OSError, ValueError, KeyError, TypeError:
            return 0.0
