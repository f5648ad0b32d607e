"""Writes the server's log as JSON lines to standard error.

Only the events and fields in `EVENTS` can be logged, so that no name of a silo and nothing that it sent gets into the
log by accident. For a library's message, only the place in the code is logged, since the text may contain addresses or
data.
"""

import contextlib
import json
import logging
import sys
import time
import traceback
from collections.abc import Mapping
from pathlib import Path
from typing import Any, TextIO

from umbel.common.contracts import job_states, log_levels

MAX_CHARACTERS = 500  # per value

EVENTS: dict[str, Mapping[str, type]] = {
    "starting": {"job": str, "namespace": str, "epoch": int, "version": str},
    "prepared": {},
    "resumed": {"round": int, "skipped_checkpoints": int},
    "initial_model": {"tensors": int, "bytes": int},
    "may_not_fit": {"message": str, "advised_memory": str},
    "traces_missing": {},  # OpenTelemetry is not in the image
    "ready": {"federation": str, "admin": str, "http": str},
    "round": {"round": int, "attempt": int, "outcome": str, "reason": str, "seconds": float},
    "round_phase": {"round": int, "attempt": int, "phase": str, "seconds": float},
    "departure": {"round": int, "message": str},
    "checkpoint_failed": {"reason": str},
    "release_withheld": {"round": int},
    "output_written": {},
    "output_not_writable": {"reason": str},
    "output_failed": {"reason": str},
    "record_failed": {"reason": str},
    "tracking_failed": {"reason": str},
    "edited": {"what": str},
    "traceback": {"frame": str},  # of a strategy that has raised, one line for each frame
    "finished": {"outcome": str, "reason": str, "message": str},
    "handover": {"seconds": int},  # for which the final model is still served to a pool
    "stopping": {"signal": str},
    "library": {"level": str, "where": str, "line": int, "error": str},
}
LEVELS = {  # of the events that are not at the level info
    "round_phase": "debug",
    **dict.fromkeys(("may_not_fit", "traces_missing", "departure", "tracking_failed"), "warning"),
    **dict.fromkeys(("output_not_writable", "release_withheld"), "warning"),
    **dict.fromkeys(("checkpoint_failed", "output_failed", "record_failed", "traceback"), "error"),
}
# Written at every level. The hub reads the server's version from the first, and the memory it needs from the second.
ALWAYS = ("starting", "may_not_fit")


class LogThreshold:
    """The lowest level that this process logs.

    Attributes:
        file: A file whose content overrides ``level``. It is read for each line, since it changes while a pod runs.
    """

    level: str = log_levels.DEFAULT
    file: Path | None = None

    def admits(self, level: str) -> bool:
        return log_levels.LEVELS.index(level) >= log_levels.LEVELS.index(self._read_file() or self.level)

    def _read_file(self) -> str:
        try:
            level = self.file.read_text().strip() if self.file else ""
        except OSError, ValueError:
            return ""
        return level if level in log_levels.LEVELS else ""


threshold = LogThreshold()


class Log:
    """A writer of events as JSON lines."""

    def __init__(self, stream: TextIO | None = None) -> None:
        self._stream = stream or sys.stderr

    def __call__(self, event: str, **fields: str | int | float) -> None:
        """Writes one event as a JSON line, unless its level is below the `threshold`.

        Raises:
            ValueError: The event or a field is not in `EVENTS`, or a value has the wrong type.
        """
        schema = EVENTS.get(event)
        if schema is None or not schema.keys() >= fields.keys():
            raise ValueError(f"not in the log's schema: {event} {sorted(fields)}")
        for name, value in fields.items():
            if not _fits(value, schema[name]):
                raise ValueError(f"not in the log's schema: {event}.{name} is a {type(value).__name__}")
        level = _level_of(event, fields)
        if event not in ALWAYS and not threshold.admits(level):
            return
        stamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        short = {name: _short(value) for name, value in fields.items()}
        line = {"time": stamp, "level": level, "event": event, **short}
        with contextlib.suppress(OSError):  # on a full disk the log has gaps, but the job goes on
            print(json.dumps(line), file=self._stream, flush=True)


class Redirect(logging.Handler):
    """A handler that logs the level of a library's message, the class of its exception, and the line of code, but not
    the text.
    """

    def __init__(self, log: Log) -> None:
        super().__init__(logging.WARNING)
        self._log = log

    def emit(self, record: logging.LogRecord) -> None:
        kind, _, trace = record.exc_info or (None, None, None)
        where = f"{record.name}:{record.module}"
        line = record.lineno
        for frame, number in traceback.walk_tb(trace):
            where = str(frame.f_globals.get("__name__", ""))
            line = number
        level = "error" if record.levelno >= logging.ERROR else "warning"
        self._log("library", level=level, where=where, line=line, error=kind.__name__ if kind else "")


def redirect_libraries(log: Log | None = None) -> None:
    """Log warnings and errors of all libraries with `Redirect` from now on."""
    logging.root.handlers[:] = [Redirect(log or Log())]
    logging.captureWarnings(True)


def _level_of(event: str, fields: Mapping[str, object]) -> str:
    outcome = fields.get("outcome")
    if event == "finished" and outcome == job_states.FAILED:
        return "error"
    if event == "round" and outcome != "Committed":
        return "warning"
    if event == "library":
        return "warning" if fields.get("level") == "warning" else "error"
    return LEVELS.get(event, "info")


def _fits(value: Any, kind: type) -> bool:
    if isinstance(value, bool):
        return False
    return isinstance(value, (int, float) if kind is float else kind)


def _short(value: str | int | float) -> str | int | float:
    return value[:MAX_CHARACTERS] if isinstance(value, str) else value
