"""Counts the deadlines that a silo has missed in a row, for its own administrator. None of this goes to the hub.

The agent turns the counts into metrics. It reads them from a file in the client's state, or from the log of a pod,
whose volume it cannot reach. Both have the same lines, so one function reads both.
"""

import logging
import re
from dataclasses import dataclass, replace
from pathlib import Path

from umbel.common import files

log = logging.getLogger("umbel.client")

FILE = "lateness.txt"
MAX_FILE_BYTES = 4096
TRAINING = "training"
EVALUATION = "evaluation"

_SECONDS = rb"\d{1,9}\.\d"
_LINE = re.compile(
    rb"lateness task=(training|evaluation) missed=(\d{1,9}) round=(\d{1,9}) allowed=(%b) needed=(%b|more)\r?$"
    % (_SECONDS, _SECONDS),
    re.MULTILINE,
)


@dataclass(frozen=True, slots=True)
class MissedDeadlines:
    """How many deadlines of one kind of task were missed in a row, with the details of the last miss.

    Attributes:
        needed_seconds: None if the work was stopped at the deadline, and would have needed more time.
    """

    count: int
    round: int
    allowed_seconds: float
    needed_seconds: float | None


class Lateness:
    """The missed deadlines of the client whose state is in the directory ``state``. They outlast its restarts."""

    def __init__(self, state: Path) -> None:
        self._path = state / FILE
        self._by_task = read_lateness(state)
        # A new container has a new log.
        for task, missed in self._by_task.items():
            if missed.count:
                log.info("%s", _format_line(task, missed))

    def missed(self, round: int, *, evaluation: bool, allowed_seconds: float, needed_seconds: float | None) -> None:
        """Notes a missed deadline. A second call for the same round only corrects the seconds."""
        task = EVALUATION if evaluation else TRAINING
        last = self._by_task.get(task)
        if last is None or last.count == 0:
            count = 1
        elif last.round == round:
            count = last.count
        else:
            count = last.count + 1
        self._publish(task, MissedDeadlines(count, round, allowed_seconds, needed_seconds))

    def in_time(self, *, evaluation: bool) -> None:
        """Notes a task that has met its deadline, which ends a series of missed ones."""
        task = EVALUATION if evaluation else TRAINING
        last = self._by_task.get(task)
        if last is not None and last.count:
            self._publish(task, replace(last, count=0))

    def _publish(self, task: str, missed: MissedDeadlines) -> None:
        self._by_task[task] = missed
        log.info("%s", _format_line(task, missed))
        lines = "".join(f"{_format_line(*entry)}\n" for entry in self._by_task.items())
        try:
            files.replace(self._path, lines.encode())
        except OSError as error:
            log.warning("%s cannot be written, so the agent's metrics may be out of date: %s", self._path, error)


def read_lateness(state: Path) -> dict[str, MissedDeadlines]:
    """Returns the missed deadlines by task, from the file in a client's state. The job's code can write there, so no
    link is followed and no pipe is waited for."""
    try:
        with open(state / FILE, "rb", opener=files.open_untrusted) as file:
            return parse_lateness(file.read(MAX_FILE_BYTES) or b"")
    except OSError:
        return {}


def parse_lateness(text: bytes) -> dict[str, MissedDeadlines]:
    """Returns the last line of each task. The job's code writes to the same log, so all other text is skipped."""
    by_task = {}
    for task, count, round, allowed, needed in _LINE.findall(text):
        needed_seconds = None if needed == b"more" else float(needed)
        by_task[task.decode()] = MissedDeadlines(int(count), int(round), float(allowed), needed_seconds)
    return by_task


def _format_line(task: str, missed: MissedDeadlines) -> str:
    needed = "more" if missed.needed_seconds is None else f"{missed.needed_seconds:.1f}"
    allowed = f"{max(0.0, missed.allowed_seconds):.1f}"
    return f"lateness task={task} missed={missed.count} round={missed.round} allowed={allowed} needed={needed}"
