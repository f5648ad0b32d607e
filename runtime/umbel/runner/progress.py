"""Shows the progress of a run: as a table on a terminal, and otherwise with one line for each round."""

import math
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

import click
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from umbel.common.contracts import job_states
from umbel.report.metric_notes import list_caveats
from umbel.report.records import LOSS, Record, final, find_last_complete, incomplete, labelled, until_restored
from umbel.report.units import describe_times_left, in_rounds
from umbel.report.validation.estimates import describe_silos, get_overall
from umbel.rounds.reasons import EXTENDED, PROGRAM_RUNNING
from umbel.status.server import ServerStatus
from umbel.status.silos import describe_absent

Status = ServerStatus[Record]

ROUNDS_SHOWN = 8
STEP_SECONDS = 2.0
LONG_SECONDS = 60.0  # a training or evaluation that takes longer gets a line of its own
NOTHING = (-1, 0)  # comes before every (round, attempt)


class Presenter(Protocol):
    """The interface through which a run or a simulation shows its progress and its messages."""

    def note(self, text: str) -> None:
        """Show a message, such as that a process has ended."""
        ...

    def show(self, status: Status) -> None:
        """Show the new status of the server."""
        ...

    def close(self) -> None: ...


class QuietPresenter:
    """A presenter that shows only messages."""

    def note(self, text: str) -> None:
        click.echo(text, err=True)

    def show(self, status: Status) -> None:
        return

    def close(self) -> None:
        return


class PlainPresenter(QuietPresenter):
    """A presenter that shows a line for each round that has ended, and a message while a long one is open.

    Args:
        told: The round and the attempt that were shown last before the run was resumed.
    """

    def __init__(self, told: tuple[int, int] = NOTHING, clock: Callable[[], float] = time.monotonic) -> None:
        self._rounds = NewRounds(told)
        self._clock = clock
        self._open_step = (0, 0, "", False)  # round, attempt, phase, and whether it is extended
        self._message_due = math.inf

    def show(self, status: Status) -> None:
        for record in self._rounds.new(status):
            if status.total != 0 or record.round or record.evaluate:  # test silos' results follow the job's outcome
                click.echo(line(record, status))
        step = (status.round, status.attempt, status.phase, status.reason == EXTENDED)
        if step != self._open_step:
            self._open_step = step
            self._message_due = self._clock() + LONG_SECONDS
        if status.seconds_to_deadline is not None and self._clock() >= self._message_due:
            self._message_due = math.inf
            step_name = f"{status.phase.lower()} in round {status.round}" if status.total != 0 else "evaluating"
            extension = f"{status.message}; " if status.reason == EXTENDED else ""
            self.note("; ".join([f"{step_name}: {extension}{times_left(status)}", *describe_absent(status.silos)]))


class ProgramPresenter(QuietPresenter):
    """A presenter that shows what a program reports of its progress, at most once in `STEP_SECONDS`."""

    def __init__(self) -> None:
        self._shown = ""
        self._next = 0.0

    def show(self, status: Status) -> None:
        if status.reason in (PROGRAM_RUNNING, EXTENDED):
            self.step(status.message)

    def step(self, text: str) -> None:
        if text and text != self._shown and time.monotonic() >= self._next:
            self._shown = text
            self._next = time.monotonic() + STEP_SECONDS
            click.echo(text)


class NewRounds:
    """A filter for the rounds in a status that have not been shown yet. ``told`` is as in `PlainPresenter`."""

    def __init__(self, told: tuple[int, int] = NOTHING) -> None:
        self._last = told

    def new(self, status: Status) -> Iterator[Record]:
        for record in status.released:
            if (record.round, record.attempt) > self._last:
                self._last = (record.round, record.attempt)
                yield record


def times_left(status: Status) -> str:
    return describe_times_left(status.seconds_to_deadline, status.seconds_to_end, may_end_early=status.may_end_early)


def _name_round(number: int, total: int | None) -> str:
    """A script may have more rounds than its loop has on the sample."""
    return f"round {number}/{total}" if total and number <= total else f"round {number}"


def line(record: Record, status: Status) -> str:
    """Returns a line like ``round 3/20   10/10 updates   loss 0.31   accuracy 0.94``."""
    head = f"{_name_round(record.round, status.total)}   {_updates(record)} updates{_shortfalls(record)}"
    parts = [
        "initial model" if record is status.initial else head,
        *(f"{name} {value:.4g}{_noise(record, name)}" for name, value in labelled(record).items()),
        *incomplete(record),
    ]
    if not record.committed:
        parts.append(f"abandoned ({record.reason})" if record.reason else "abandoned")
    return "   ".join(parts)


def _updates(record: Record) -> str:
    """Returns how many members have sent an update that counts, of those that should have."""
    return f"{record.counts.get('full', 0) + record.counts.get('partial', 0)}/{record.invited + record.absent}"


def _shortfalls(record: Record) -> str:
    counts = {"cut short": record.counts.get("partial", 0), "absent": record.absent}
    text = ", ".join(f"{count} {what}" for what, count in counts.items() if count)
    return f" ({text})" if text else ""


def _noise(record: Record, name: str) -> str:
    return f" ± {record.noise[name]:.2g}" if name in record.noise else ""


def measured(rounds: int, history: Sequence[Record]) -> str:
    """Returns the number of rounds and the metrics of the final model, as in ``20 rounds, accuracy 0.95, loss
    0.21``."""
    if history and history[-1].is_of_evaluation_job and (results := history[-1].external):
        examples = (get_overall(history[-1]) or results).examples
        return f"evaluated {f'{examples:,} examples ' if examples else ''}in {describe_silos(results)}"
    restored, history = until_restored(history)
    values = sorted(final(history).items(), key=lambda item: item[0] == LOSS)
    shown = [f"{name} {value:.4g}{_noise(history[-1], name)}" for name, value in values]
    shown += [f"epsilon {record.epsilon:.3g}" for record in history[-1:] if record.epsilon is not None]
    shown += next((incomplete(record) for record in reversed(history) if record.committed), [])
    if any(record.external and (record.by_silo or record.external.metrics) for record in history[-1:]):
        shown = shown or ["evaluated in the test silos"]
    shown = [f"with the model of round {restored}", *shown] if restored else shown
    return ", ".join([in_rounds(rounds), *(shown or ["final model not evaluated"])])


def describe_results(initial: Record | None, history: Sequence[Record]) -> Iterator[str]:
    """Yields the lines that follow `measured`: the metrics of the initial model and, if the last model has only a loss,
    of the last complete evaluation, and notices about the last model's."""
    if initial is not None and initial.evaluate:
        yield f"initial {_list_evaluation(initial)}"
    if history and history[-1].shows_only_loss:
        for record in find_last_complete(history)[:1]:
            yield f"last complete evaluation, in round {record.round}: {_list_evaluation(record)}"
    for record in history[-1:]:
        yield from list_caveats(record)


def _list_evaluation(record: Record) -> str:
    values = sorted(record.evaluate.items(), key=lambda item: item[0] == LOSS)
    return ", ".join([*(f"{name} {value:.4g}{_noise(record, name)}" for name, value in values), *incomplete(record)])


class TerminalPresenter:
    """A presenter that shows a table and updates it in place."""

    def __init__(self, job: str, console: Console) -> None:
        self._job = job
        self._console = console
        self._live = Live(Text("starting the server …"), console=console, auto_refresh=False, transient=True)
        self._live.start()

    def note(self, text: str) -> None:
        self._console.print(Text(text, style="yellow"), soft_wrap=True)

    def show(self, status: Status) -> None:
        self._live.update(render(self._job, status), refresh=True)

    def close(self) -> None:
        self._live.stop()


def render(job: str, status: Status) -> RenderableType:
    if status.total == 0 and not status.round:  # an evaluation job has no rounds to show
        return _title(job, status)
    return Group(_head(job, status), Text(), _table(status))


def _title(job: str, status: Status) -> Text:
    return Text.assemble((job, "bold"), "  ", (status.phase, "cyan"), "  ", (status.message, "dim"))


def _head(job: str, status: Status) -> RenderableType:
    title = _title(job, status)
    done = max((r.round for r in status.history if r.committed), default=0)
    bar = Table.grid(padding=(0, 2))
    total = status.round if status.phase == job_states.COMPLETE else status.total
    length = None if total is None else max(1, total)
    bar.add_row(_name_round(status.round, total), ProgressBar(total=length, completed=done, width=40))
    # How many updates are in is not shown, because that would publish when the slowest silo has sent its own.
    connected = f"{status.connected}/{status.members} connected" if status.members else ""
    invited = "" if status.invited is None else f"{status.invited} invited"
    return Group(title, bar, Text(", ".join(filter(None, (connected, invited, times_left(status))))))


def _table(status: Status) -> RenderableType:
    shown = [*([status.initial] if status.initial else []), *status.history[-ROUNDS_SHOWN:]]
    names = list(dict.fromkeys(name for record in shown for name in labelled(record)))
    table = Table(box=None, pad_edge=False, header_style="dim")
    for title in ("round", "updates", "seconds", *names):
        table.add_column(title, justify="right")
    for record in shown:
        values = labelled(record)
        cells = (
            str(record.round) if record.committed else f"{record.round} abandoned",
            _updates(record) + _shortfalls(record),
            f"{sum(record.seconds.values()):.1f}",
        )
        table.add_row(
            *(("initial", "", "") if record is status.initial else cells),
            *(f"{values[name]:.4g}{_noise(record, name)}" if name in values else "–" for name in names),
        )
    if any(record.shows_only_loss for record in shown):
        return Group(table, Text("a round that lacks a silo shows only its loss", style="dim"))
    return table
