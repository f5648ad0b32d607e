"""A running command of the engine, whose errors can be quoted in a message."""

import contextlib
import os
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence

KEPT_BYTES = 1 << 14
DRAIN_SECONDS = 5.0  # a helper of the engine may keep the pipe open


class EngineProcess:
    """A running engine command whose standard error is held back until `show_errors` is called.

    Args:
        is_quiet: Whether to discard the command's standard output.
    """

    def __init__(self, command: Sequence[str], environment: Mapping[str, str], *, is_quiet: bool) -> None:
        output = subprocess.DEVNULL if is_quiet else None
        self.process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.PIPE, env=environment
        )
        self._last_errors = b""
        self._is_shown = False
        self._lock = threading.Lock()
        self._reader = threading.Thread(target=self._read_errors, daemon=True)
        self._reader.start()

    @property
    def last_errors(self) -> str:
        return self._last_errors.decode(errors="replace")

    def show_errors(self) -> None:
        with self._lock:
            self._is_shown = True
            _show(self._last_errors)

    def has_ended(self, wait_seconds: float | None = 0) -> bool:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(wait_seconds)
        return self.process.returncode is not None

    def end(self) -> int:
        """Kills the command if it still runs. Returns its exit code as a shell reports it."""
        self.process.kill()
        code = self.process.wait()
        self._reader.join(DRAIN_SECONDS)
        return code if code >= 0 else 128 - code

    def _read_errors(self) -> None:
        assert self.process.stderr is not None
        with self.process.stderr as pipe:
            while block := os.read(pipe.fileno(), 1 << 16):
                with self._lock:
                    self._last_errors = (self._last_errors + block)[-KEPT_BYTES:]
                    if self._is_shown:
                        _show(block)


def _show(block: bytes) -> None:
    assert sys.__stderr__ is not None
    with contextlib.suppress(OSError):  # a full disk must not block the container at its next line
        while block:
            block = block[os.write(sys.__stderr__.fileno(), block) :]
