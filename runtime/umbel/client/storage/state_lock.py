"""Keeps two pods from writing to one state volume.

Kubernetes starts the successor of an evicted pod while that pod is still stopping. Only ReadWriteOncePod keeps the two
from mounting the volume together.
"""

import asyncio
import contextlib
import fcntl
import logging
import os
import time
from pathlib import Path

log = logging.getLogger("umbel.client")

FILE = "client.lock"
POLL_SECONDS = 0.2
PREDECESSOR_SECONDS = 30.0  # twice a pod's grace period, which begins before its successor is created


class StateVolumeLock:
    """The lock of a client's state folder. It is held until `release` or the end of the process."""

    def __init__(self, state: Path) -> None:
        self._state = state
        self._file: int | None = None
        wait = PREDECESSOR_SECONDS if os.path.exists(state / FILE) else 0.0
        self._predecessor_gone_at = time.monotonic() + wait

    def try_acquire(self) -> bool:
        """Returns False while another client holds the lock, or without lock support, while one may be stopping."""
        try:
            if self._file is None:
                self._state.mkdir(parents=True, exist_ok=True)
                self._file = os.open(self._state / FILE, os.O_RDWR | os.O_CREAT, 0o660)
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        except OSError as error:  # some network file systems have no locks
            if time.monotonic() < self._predecessor_gone_at:
                return False
            words = "%s cannot be locked (%s), so each restart waits %.0f s for the previous pod"
            log.info(words, self._state, error.strerror, PREDECESSOR_SECONDS)
        return True

    async def acquire(self) -> None:
        log.info("waiting for the previous pod to stop using %s", self._state)
        while not self.try_acquire():  # noqa: ASYNC110 - another process holds it
            await asyncio.sleep(POLL_SECONDS)

    def release(self) -> None:
        if self._file is not None:
            with contextlib.suppress(OSError):
                os.close(self._file)
            self._file = None
