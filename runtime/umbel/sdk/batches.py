"""The loader that a training function gets for one epoch."""

import copyreg
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from umbel.sdk.loaders import BatchWindow, is_whole, length_of
from umbel.sdk.loops import Site, current_site
from umbel.sdk.step_counter import StepCounter

PREPARING = ("trl.", "transformers.", "datasets.")  # these look at rows before their trainer begins
NOT_READ = (
    "`steps` and a fraction of an epoch need a loop `for batch in batches`; use an integer number of epochs, and limit "
    "the steps in your own code, as with a Trainer's max_steps"
)


def epochs_of[Batch](
    passes: Sequence[Iterable[Batch]], counter: StepCounter, *, endless: bool = False
) -> Iterator[Batches[Batch]]:
    """Yields a counting loader for each epoch, until the training has to stop. All are planned at once."""
    counter.plan_passes(passes)
    return _epochs(passes, counter, endless)


def _epochs[Batch](passes: Sequence[Iterable[Batch]], counter: StepCounter, endless: bool) -> Iterator[Batches[Batch]]:
    reads = 1
    for number, loader in enumerate(passes):
        if counter.stop_here():
            counter.cut_here(empty=True)
            for skipped in passes[number:]:  # each would have been read as often as the last one
                counter.plan_passes([skipped] * (reads - 1))
            return
        counter.begin_epoch(left=len(passes) - number)
        batches = (BatchIterator if endless else Batches)(loader, counter)
        yield batches
        if endless and isinstance(loader, BatchWindow) and loader.ran_out:
            raise ValueError("the training batch iterator is exhausted; make it infinite, or return a loader")
        reads = batches.finish_epoch()


class Batches[Batch]:
    """One epoch of a loader, which counts steps and ends early when the round is about to close.

    In all other respects it behaves like the loader, even for a library that checks the loader's type.

    Attributes:
        other_steps: The number of optimizer steps, if an adapter can count them.
        at_stop: Called when the training has to stop while batches are read by index, since nothing else would end such
            an epoch.
        at_start: Called when a loop over the batches begins.
    """

    _own: frozenset[str] | None = None  # the attributes that are not the loader's

    def __init__(self, source: Iterable[Batch], counter: StepCounter) -> None:
        self._source = source
        self._loader = source.loader if isinstance(source, BatchWindow) else source
        self._whole = is_whole(source)
        self._counter = counter
        self._reads: list[Site] = []  # where each loop over the batches began
        self._handed_out = 0
        self._indexed = 0
        self._sized = False
        self._asked_for_dataset = False
        self._current: Iterator[Batch] | None = None  # the loop that `next` goes through
        self.other_steps = 0
        self.at_stop: Callable[[], None] | None = None
        self.at_start: Callable[[], None] | None = None
        self._own = frozenset(vars(self))

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return type(self._loader)

    def __iter__(self) -> Iterator[Batch]:
        counter = self._counter
        if self.at_start is not None:
            self.at_start()
        if self._whole:
            self._read_whole()
        if self._whole or counter.delegated or sys._getframe(1).f_globals.get("__name__", "").startswith(PREPARING):
            yield from self._source
            return
        self._begin_read()
        for batch in counter.counted(self._source, begun=self._handed_out > 0):
            self._handed_out += 1
            yield batch

    def _begin_read(self) -> None:
        """The same loop again is another epoch of the script's own. A different loop may not train at all."""
        site = current_site()
        if self._reads:
            self._counter.plan_passes([self._source])
            self._counter.doubtful |= site != self._reads[0]
        self._reads.append(site)
        self._counter.sites.add(site)

    def __getitem__(self, index: Any) -> Any:
        """Reads from a loader that is a list. The batches count as steps, unless the optimizer's can be counted."""
        found = self._loader[index]  # type: ignore[index]
        counter = self._counter
        if self._whole:
            self._read_whole()
        elif not counter.delegated:
            taken = 0 if counter.reported else len(found) if isinstance(index, slice) else 1
            self._indexed += taken
            counter.done += taken
            if self.at_stop is not None and counter.stop_here():
                counter.cut = True
                counter.doubtful = True
                self.at_stop()
        return found

    def _read_whole(self) -> None:
        if not self._handed_out and not self._counter.delegated:
            self._handed_out = 1
            self._counter.done += 1

    def finish_epoch(self) -> int:
        """Corrects the counts after the user's code has finished. Returns how often it has read the batches."""
        counter = self._counter
        reads = max(1, len(self._reads))
        if self._source is not self._loader and (counter.delegated or not self._reads):
            raise ValueError(NOT_READ)
        short = counter.cut or (self._asked_for_dataset and self._source is not self._loader)
        counter.miscounted = short and self._sized and bool(self._reads) and not counter.delegated
        if counter.reported:
            return reads
        length = length_of(self._source)
        if self._reads:
            counter.done -= self._indexed  # these were only looked at
            if self.other_steps and len(set(self._reads)) > 1:  # and so were those of a loop that did not train
                counter.done = counter.before_epoch + self.other_steps
            counter.doubtful |= not counter.stopped and self._handed_out != reads * (length or 0)
        elif self._indexed and self.other_steps in (0, self._indexed):
            counter.doubtful |= self._indexed != length
        elif self._indexed or counter.done == counter.before_epoch:  # it trained with another loader
            counter.done += max(1, self.other_steps) - self._indexed
            counter.plan(None)
        elif not self._handed_out:  # `Context.steps` has counted that loader, and planned it
            counter.plan(-(length or 0))
            counter.doubtful |= counter.stopped and counter.epochs_left > 1
        return reads

    def __len__(self) -> int:
        self._sized = True
        return len(self._source)  # type: ignore[arg-type]  # raises the loader's own error if it has no length

    def __getattr__(self, name: str) -> Any:
        if name == "dataset":
            self._sized = True
            self._asked_for_dataset = True
        return getattr(self._loader, name)

    def __setattr__(self, name: str, value: Any) -> None:
        """A script may change its loader between epochs, as to turn off an augmentation."""
        is_own = self._own is None or name in self._own or not hasattr(self._loader, "__dict__")
        if is_own:
            object.__setattr__(self, name, value)
        else:
            setattr(self._loader, name, value)

    def __delattr__(self, name: str) -> None:
        if name in vars(self):
            object.__delattr__(self, name)
        else:
            delattr(self._loader, name)

    def __bool__(self) -> bool:
        return length_of(self._source) != 0


class BatchIterator[Batch](Batches[Batch]):
    """The `Batches` of an endless iterator. Each loop and each `next` goes on where the last one has stopped."""

    def __iter__(self) -> Iterator[Batch]:
        return self

    def __next__(self) -> Batch:
        self._current = self._current or super().__iter__()
        return next(self._current)


def unwrapped(loader: Any) -> Any:
    """Returns the user's own loader or dataset."""
    return loader._loader if type(loader) in (Batches, BatchIterator) else loader


# A copy, and what a DataLoader sends to its workers, is the loader that the user's code knows.
for _kind in (Batches, BatchIterator):
    copyreg.pickle(_kind, lambda batches: (unwrapped, (batches._loader,)))
