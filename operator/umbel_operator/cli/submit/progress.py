"""Shows the progress of a job on a hub: as a bar in a terminal or a notebook, and else as a line for each change."""

import shutil
import sys

from umbel_operator.api.stored_status import read_summary
from umbel_operator.cli.results import job_screen
from umbel_operator.kube import Object

BAR_CELLS = 20


class JobProgress:
    """What has been shown of one job."""

    def __init__(self) -> None:
        self._redraws = sys.stdout.isatty() or "ipykernel" in sys.modules
        self._line = ""
        self._warnings: set[str] = set()

    def show(self, job: Object) -> None:
        warnings = list(job_screen.warnings(job))
        for warning in warnings:
            if warning not in self._warnings:
                self.end_line()
                print(f"warning: {warning}", flush=True)
        self._warnings = set(warnings)
        metrics = job_screen.format_latest_metrics(job)
        line = f"{job['metadata']['name']} {_bar(job)} {job_screen.headline(job, metrics)}"
        if sys.stdout.isatty():
            line = line[: shutil.get_terminal_size().columns - 1]  # a line that wraps cannot be drawn again
        if line == self._line:
            return
        if self._redraws:
            print(f"\r{line.ljust(len(self._line))}", end="", flush=True)
        else:
            print(line, flush=True)
        self._line = line

    def notify(self, trouble: str) -> None:
        self.end_line()
        print(f"umbel: {trouble}", file=sys.stderr, flush=True)

    def end_line(self) -> None:
        """Lets other output begin on a line of its own."""
        if self._redraws and self._line:
            print(flush=True)
            self._line = ""


def _bar(job: Object) -> str:
    rounds = read_summary(job).round
    done = min(BAR_CELLS, BAR_CELLS * rounds.number // rounds.total) if rounds.total else 0
    return f"[{'#' * done}{'-' * (BAR_CELLS - done)}]"
