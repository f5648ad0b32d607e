"""What a `Coordinator` needs from the program around it: a clock, a way to the silos, a place to compute, and a disk.

A server awaits threads and files in these methods. A simulation waits for nothing, and runs each step by `complete`.
"""

from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, Protocol

from umbel.core.round_record import RoundRecord
from umbel.rounds import actions as do

SavedState = dict[str, Any]  # the coordinator's state, ready for JSON
Step = Callable[[], Coroutine[Any, Any, None]]


class Host(Protocol):
    """The program that a `Coordinator` runs in: it has the clock, the way to the silos, and a place to compute."""

    def clock(self) -> float:
        """Returns the time of the round engine."""

    def date(self) -> float:
        """Returns the time for the history."""

    def act(self, action: do.Action) -> None:
        """Gets the engine's actions, but for `Reject`. It has to deliver those that are messages."""

    def queue(self, step: Step) -> None:
        """Runs a step later, after those that were queued before it. Any thread may call this."""

    def submit(self, work: Callable[[], None]) -> None:
        """Does arithmetic that raises nothing, at once or in another thread, in the order of the calls."""

    async def compute[T](self, work: Callable[[], T]) -> T:
        """Does arithmetic after everything that was submitted."""

    def finish(self, end: do.Finish) -> None:
        """The job has ended, and that is saved."""


class Storage(Protocol):
    """The place where a `Coordinator` stores checkpoints and publishes rounds."""

    async def checkpoint(self, round: int, state: SavedState) -> bool:
        """Stores the global model with the state, and serves it as version ``round``. False: nothing was stored."""

    async def restore(self) -> None:
        """Restores the global model from the last checkpoint."""

    async def save(self, state: SavedState) -> None:
        """Replaces the state in the last checkpoint."""

    async def keep_best(self, record: RoundRecord, value: Mapping[str, Any]) -> None:
        """Keeps the newest model as the best one, and sets ``record.best`` if that has worked."""

    async def publish(self, record: RoundRecord, state: SavedState) -> None:
        """Saves the state, and then makes the round visible."""

    async def publish_results(self, results: Sequence[Mapping[str, Any]], state: SavedState) -> None:
        """Saves the state of a job that has ended, and then makes its final results visible."""


def complete(step: Step) -> None:
    """Runs a step for a host that never waits."""
    # A coroutine yields only when it has to wait. So it runs to its end here, without entering the loop's body.
    for _ in step().__await__():
        raise AssertionError("this host has no event loop")
