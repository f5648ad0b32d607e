"""Shows a client's progress in the lines of `umbel run`. It draws no table, since the job's code prints here too."""

import asyncio
import contextlib
import logging
from pathlib import Path

import click

from umbel.client.reporting import progress
from umbel.errors import CliError
from umbel.report.units import as_duration, short

LOG_FORMAT = "%(asctime)s %(levelname)s %(message)s"
LONG_SECONDS = 60.0  # a task that is open for longer gets a line of its own


def set_up_logging(log_file: Path | None) -> None:
    """With a file, the log goes there, and the terminal gets only its warnings and the progress. Raises CliError."""
    if log_file is None:
        logging.basicConfig(format=LOG_FORMAT, level=logging.INFO)
        return
    try:
        file = logging.FileHandler(log_file, encoding="utf-8")
    except OSError as error:
        raise CliError(f"{log_file} cannot be written: {error.strerror}") from None
    terminal = logging.StreamHandler()
    terminal.setLevel(logging.WARNING)
    terminal.setFormatter(logging.Formatter("%(message)s"))
    terminal.addFilter(lambda record: not hasattr(record, progress.DETAIL))
    logging.basicConfig(format=LOG_FORMAT, level=logging.INFO, handlers=[file, terminal])
    progress.events.addHandler(ProgressLines(log_file))


class ProgressLines(logging.Handler):
    """Prints the events of `umbel.client.reporting.progress`."""

    def __init__(self, log_file: Path) -> None:
        super().__init__()
        self._log_file = short(log_file)
        self._long_task: asyncio.TimerHandle | None = None

    def emit(self, record: logging.LogRecord) -> None:
        if self._long_task is not None:
            self._long_task.cancel()
        match record.msg:
            case progress.RoundEnded(number, total, metrics):
                title = f"round {number}/{total}" if total else f"round {number}"
                _print("   ".join([title, *(f"{name} {value:.4g}" for name, value in sorted(metrics.items()))]))
            case progress.TaskGiven(number, is_training, seconds_left) if seconds_left > LONG_SECONDS:
                phase = "training" if is_training else "evaluating"
                line = f"{phase} in round {number}: deadline in {as_duration(seconds_left - LONG_SECONDS)}"
                self._long_task = asyncio.get_running_loop().call_later(LONG_SECONDS, lambda: _print(line, err=True))
            case progress.PreparationClosed():
                _print(f"waiting for the run to start its rounds (see {self._log_file})", err=True)
            case progress.OutageBegan():
                _print(f"cannot reach the run; reconnecting until it is back (see {self._log_file})", err=True)


def _print(line: str, *, err: bool = False) -> None:
    with contextlib.suppress(OSError):  # a terminal that has closed must not end the client
        click.echo(line, err=err)
