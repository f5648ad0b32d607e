"""The lines with which a process reports an error, and how another process finds them in its output.

An error's line is for people, and its words may change. What a reader decides by goes before it, as JSON in a line of
values. Other releases read these too, so never rename a key. The job's code shares the output, and can print anything.
"""

import contextlib
import json
import re
import sys
from typing import Any, Final

ERROR: Final = "umbel: "
VALUES: Final = "umbel-values: "
_VALUES_LINE = re.compile(f"{VALUES}(.*)\n?")


def print_values(**values: object) -> None:
    print(VALUES + json.dumps(values), file=sys.stderr)


def find_values(output: str) -> dict[str, Any]:
    """Returns the last value of each key."""
    values: dict[str, Any] = {}
    for line in _VALUES_LINE.findall(output):
        with contextlib.suppress(ValueError, TypeError, RecursionError):
            values |= {**json.loads(line)}
    return values


def find_error_lines(log: str) -> list[str]:
    """Returns the lines of the error with which a server has exited, from the end of its log."""
    return [line.removeprefix(ERROR) for line in log.splitlines() if line.startswith(ERROR)]


def find_error_text(line: str) -> str:
    """Returns the error in a process's last line, in front of which a library may have left an unfinished one."""
    return line.partition(ERROR)[2] or line


def split_last_error(stderr: str) -> tuple[str, str | None]:
    """Returns what a process has written for people before its last error, and that error, or None if there is none."""
    before, marker, error = f"\n{stderr}".rpartition(f"\n{ERROR}")
    return (_VALUES_LINE.sub("", before), error) if marker else (stderr, None)


def find_container_error(output: str) -> str:
    """Returns the last error of Umbel's in a container's output, or "". Docker puts a step and a time before it."""
    faults: list[str] = re.findall(rf"^[#0-9. ]*{ERROR}(.*)", output, re.MULTILINE)
    return faults[-1] if faults else ""
