"""The log of agent and operator: JSON lines with a closed list of fields. They never contain what a user's code prints,
and no tokens, keys or certificates."""

import datetime
import json
import logging
import sys
import time

from umbel.common.contracts import log_levels

FIELDS = frozenset(
    (
        "client",
        "job",
        "namespace",
        "kind",
        "name",
        "reason",
        "status",
        "error",
        "seconds",
        "silo",
        "version",
        "address",
        "state",
        "entry",
        "request",
        "actions",
    )
)
ERROR_CHARACTERS = 500
LINES_PER_MINUTE = 20  # of one `BoundedWarnings`

logger = logging.getLogger("umbel.operator")


class JsonLines(logging.Formatter):
    """A formatter that writes each log record as one line of JSON. Lines of other libraries have the name of their
    logger."""

    def format(self, record: logging.LogRecord) -> str:
        moment = datetime.datetime.fromtimestamp(record.created, datetime.UTC)
        line: dict[str, object] = {
            "time": moment.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "level": record.levelname.lower(),
            "event": record.getMessage(),
        }
        if record.name != logger.name:
            line["logger"] = record.name
        line.update(getattr(record, "fields", {}))
        if record.exc_info and record.exc_info[0] is not None:
            line["traceback"] = self.formatException(record.exc_info)
        return json.dumps(line)  # ASCII, so that a hub's text cannot control a terminal or break a line


def set_up(level: str | None = None) -> None:
    """Logs to standard error, for the whole process.

    Args:
        level: One of `log_levels.LEVELS`. Libraries never log at debug, where they print whole objects and requests.
    """
    number = logging.getLevelNamesMapping()[(level or log_levels.DEFAULT).upper()]
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(JsonLines())
    logging.basicConfig(level=max(number, logging.INFO), handlers=[handler], force=True)
    logger.setLevel(number)
    for noisy in ("aiohttp.access", "asyncio", "kopf"):
        logging.getLogger(noisy).setLevel(max(number, logging.WARNING))


def debug(event: str, **fields: object) -> None:
    if logger.isEnabledFor(logging.DEBUG):
        _log(logging.DEBUG, event, fields)


def info(event: str, **fields: object) -> None:
    _log(logging.INFO, event, fields)


def warning(event: str, **fields: object) -> None:
    _log(logging.WARNING, event, fields)


def error(event: str, *, trace: bool = False, **fields: object) -> None:
    """Logs an event as an error.

    Args:
        trace: Whether to add the traceback of a bug. Use it only within an except clause.
    """
    _log(logging.ERROR, event, fields, trace=trace)


class BoundedWarnings:
    """A rate limit for warnings that others can cause at any rate.

    Within a minute, it logs each distinct line once, and only a few lines in total.
    """

    def __init__(self) -> None:
        self._since = float("-inf")
        self._logged: list[tuple[str, dict[str, object]]] = []

    def warning(self, event: str, **fields: object) -> None:
        now = time.monotonic()
        if now - self._since >= 60:
            self._since = now
            self._logged = []
        if (event, fields) not in self._logged and len(self._logged) < LINES_PER_MINUTE:
            self._logged.append((event, fields))
            warning(event, **fields)


def _log(level: int, event: str, fields: dict[str, object], *, trace: bool = False) -> None:
    unknown = fields.keys() - FIELDS
    if unknown:
        raise ValueError(f"no field of the log: {', '.join(sorted(unknown))}")
    kept = {k: v[:ERROR_CHARACTERS] if isinstance(v, str) else v for k, v in fields.items() if v is not None}
    logger.log(level, event, extra={"fields": kept}, exc_info=trace)
