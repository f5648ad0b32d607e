"""Counts the steps of a training, and ends it early when the round is about to close.

The server scales partial work by (planned steps) / (finished steps), so both must be right. Work is partial only if the
deadline cut it. Its plan is sent only if it is certain: the user's code or its trainer has stated it, or the loop has
no other way out than the end of its batches, as declared or as its source shows. All other work counts as it is.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from umbel.sdk.call_report import CallReport
from umbel.sdk.errors import ReturnError
from umbel.sdk.loaders import BatchWindow, length_of
from umbel.sdk.loops import Loop, Site, current_site, loop_at
from umbel.sdk.reported_metrics import Remark

# After so many passes without a batch, a loop is taken to be endless. The first applies to a `while` loop whose work an
# adapter can still send. Any other loop gets every chance to end by itself.
FEW_EMPTY_PASSES = 3
MANY_EMPTY_PASSES = 100_000

TRIAL_STEPS = 16  # of a training that only shows whether the code runs

NO_PLAN = Remark(
    "no plan",
    "the deadline interrupted training with an unknown number of planned steps, so the update is not rescaled; if "
    "the job has `partialUpdates: Rescale`, write `federate(…, stops_early=False)`, or call `ctx.progress(0, "
    "planned)` before the loop",
)
SAME_ROWS = Remark(
    "same rows",
    "each round reads only the first batches, which may be the same ones; set shuffle=True on the loader, or "
    "reshuffle a stream on each pass",
)


class TimeUp(ReturnError):
    """The exception that ends a loop which keeps asking for batches after the deadline."""

    def __init__(self) -> None:
        super().__init__("the round is closing, but the loop keeps asking for batches; add `if ctx.should_stop: break`")


@dataclass(eq=False)
class StepCounter:
    """The finished and the planned steps of one call. The counts are final after `close`."""

    done: int = 0
    planned: int = 0  # 0: unknown
    open_ended: bool = False  # a loader without a length was used, so the plan is unknown
    stopped: bool = False  # the training was told to stop
    reported: bool = False  # the user's code or its trainer has stated the plan
    is_time_up: Callable[[], bool] = bool  # asked before each step; the default always says no
    share: float = 1.0  # of the planned steps, after which the time is up; a script's process cannot ask
    most_steps: int = 0  # the same as a number of steps, if not 0
    stops_early: bool | None = None  # as the user has declared it: the training may end before its plan
    cut: bool = False  # steps were left out because of the deadline
    doubtful: bool = False  # the loop was seen to depart from the plan
    delegated: bool = False  # a framework's trainer counts and stops, so loaders do neither
    recounted: bool = False  # an adapter has counted the optimizer's steps
    interruptible: bool = False  # an adapter catches TimeUp and sends the work
    miscounted: bool = False  # the last epoch had fewer batches or examples than the user's code was told
    sites: set[Site] = field(default_factory=set)  # the loops that read the batches
    report: CallReport = field(default_factory=CallReport)  # takes the notices about the counting
    before_epoch: int = 0  # the steps that were done when the current epoch began
    epochs_left: int = 1  # with the current one
    after_step: Callable[[], object] | None = None  # an algorithm looks at the weights
    _reports: int = 0
    _reports_by_epoch: bool = False
    _empty_passes: int = 0
    _running: int = 0  # steps whose batch is handed out
    _asked_at: Site = ()
    _closed: bool = False

    def stop_here(self) -> bool:
        now = self.is_time_up()
        if now and not self.stopped:
            self.stopped = True
            self._asked_at = current_site()
        return now

    @property
    def partial(self) -> bool:
        unfinished = self.planned > self.done or (self.reported and not self.planned)
        return self.cut or (self.stopped and unfinished)

    @property
    def nothing_done(self) -> bool:
        """True if steps are counted and none was finished: the round closes too early for this silo."""
        return not self.done and self.partial

    def plan(self, steps: int | None) -> None:
        """Adds to the planned steps. None stands for a loader that does not know its length."""
        if self.reported:
            return
        if steps is None:
            self.open_ended = True
            self.planned = 0
        elif not self.open_ended:
            self.planned += steps

    def plan_passes(self, passes: Sequence[Iterable[Any]]) -> None:
        for loader in passes:
            self.plan(length_of(loader))
            if isinstance(loader, BatchWindow) and loader.repeats:
                self.report.add(SAME_ROWS)

    def begin_epoch(self, left: int) -> None:
        self.before_epoch = self.done
        self.epochs_left = left
        self.delegated = False

    def set_counts(self, done: int, planned: int | None) -> None:
        """Replaces the counted steps by numbers that the user's code reports. Numbers that begin again in a later epoch
        are those of one epoch."""
        if done < 0 or (planned is not None and planned < done):
            raise ValueError(f"progress({done}, {planned}): needs 0 ≤ done ≤ planned")
        before = self.before_epoch
        self._reports_by_epoch |= done < before or 0 < (planned or 0) <= before
        if self._reports_by_epoch:
            done = before + done
            planned = planned and before + planned * self.epochs_left
        self.done = done
        self.planned = planned or 0
        self.reported = True
        self._reports += 1

    def delegate(self, planned: int | None, certain: bool) -> None:
        """Hands the counting to a framework's trainer, which will call `trainer_step`.

        Batches that the trainer has read during its setup do not count as steps.

        Args:
            certain: Whether the trainer will run all ``planned`` steps unless the deadline stops it.
        """
        if not self.delegated:
            self.done = self.before_epoch
        self.planned = self.done + planned * self.epochs_left if planned else 0
        self.reported = True
        self.delegated = True
        self.doubtful = not certain

    def trainer_step(self, last: bool) -> bool:
        """Counts a step of a framework's trainer. Returns whether the trainer has to stop before its end."""
        self.done += 1
        stops = not last and self.stop_here()
        self.cut |= stops
        return stops

    def counted[Batch](self, batches: Iterable[Batch], begun: bool) -> Iterator[Batch]:
        """Yields the batches and counts each as a step. Ends early once the training has to stop.

        Once some steps are finished, a pass that has begun to read gets at least one batch. Scripts rely on that, for
        example if they return the last loss.

        Args:
            begun: Whether this pass has already had a batch, because the script reads the pass several times.
        """
        if self.cut and self.stop_here():  # without starting the loader's workers
            self.cut_here(empty=True)
            return
        for batch in batches:
            if self.stop_here() and (begun or not self.done):
                self.cut_here(empty=False)
                return
            begun = True
            reports = self._reports
            self._running += 1
            try:
                yield batch
            finally:
                self._running -= 1
                self.done += reports == self._reports and not (self._closed or self.delegated)
            if self.after_step is not None:
                self.after_step()

    def steps[Batch](self, passes: Sequence[Iterable[Batch]]) -> Iterator[Batch]:
        """Yields the batches of all passes, which are planned at once."""
        self.doubtful |= not self.stopped and self.done > self.before_epoch and self.done != self.planned
        self.plan_passes(passes)
        return self._steps(passes)

    def _steps[Batch](self, passes: Sequence[Iterable[Batch]]) -> Iterator[Batch]:
        for loader in passes:
            if self.stop_here():
                self.cut_here(empty=True)
                return
            yield from self.counted(loader, begun=False)

    def cut_here(self, empty: bool) -> None:
        """Records that the calling loop does not get its next batch.

        Args:
            empty: Whether the loop got no batch in this pass.

        Raises:
            TimeUp: The loop seems endless.
        """
        self.cut = True
        site = current_site()
        self.sites.add(site)
        self._empty_passes += empty
        soon = self.interruptible and loop_at(site) is Loop.OPEN
        if site and self._empty_passes >= (FEW_EMPTY_PASSES if soon else MANY_EMPTY_PASSES):
            raise TimeUp

    def close(self) -> None:
        """Settles the counts after the training has returned."""
        if self._closed:
            return
        self._closed = True
        if not self.reported:
            self.done += self._running
        self.cut = self.partial and not (self.reported and self.done == self.planned > 0)
        if not self.cut:
            self.planned = self.planned and self.done
        elif self.done and not self._is_certain():
            self.planned = 0
            if not (self.delegated or self.stops_early):
                self.report.add(NO_PLAN)

    def recount(self, steps: int) -> None:
        """Settles the counts in an optimizer's ``steps``, of which a batch may give several or a part of one."""
        self.close()
        self.recounted = True
        if self.done and not self.reported:
            planned = max(steps + self.cut, round(self.planned * steps / self.done))
            self.done = steps
            self.planned = self.planned and planned

    def _is_certain(self) -> bool:
        if self.planned <= self.done:
            return False
        if self.reported:
            return not (self.delegated and self.doubtful)
        return self.reads_all

    @property
    def reads_all(self) -> bool:
        """Whether each pass over the batches would go on to their end, were there no deadline."""
        if self.stops_early is not None:
            return not (self.stops_early or self.doubtful)
        return not self.doubtful and all(loop_at(site) is Loop.PLAIN for site in self.sites or [self._asked_at])
