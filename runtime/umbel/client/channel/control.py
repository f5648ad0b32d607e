"""Tells a running call to stop, by numbers in shared memory.

Calls have increasing numbers and run one after the other. An order to stop names a call and holds for all earlier ones
too. So an order that comes late cannot reach the next call. Each number is an aligned word that only one side writes.
"""

import mmap

from umbel.client.channel import memory

SIZE = mmap.PAGESIZE
STOPPED, DROPPED, ENDING, PASSED, HELD, LIMIT = range(6)  # indices of the words; `ranks.points` uses the last three


class Control:
    """A few numbers that both processes of a client can read and write. ``descriptor`` refers to their memory."""

    def __init__(self, descriptor: int) -> None:
        memory.grow(descriptor, SIZE)
        self.words = memoryview(mmap.mmap(descriptor, SIZE)).cast("Q")

    def stop(self, call: int) -> None:
        """Asks the call to return soon, with its partial result."""
        self.words[STOPPED] = max(self.words[STOPPED], call)

    def drop(self, call: int) -> None:
        """Asks the call to return soon, and marks its result as unwanted."""
        self.words[DROPPED] = max(self.words[DROPPED], call)
        self.stop(call)

    def end(self) -> None:
        """Announces that the process is about to be ended with its client."""
        self.words[ENDING] = 1

    def is_ending(self) -> bool:
        return bool(self.words[ENDING])

    def stopped(self, call: int) -> bool:
        return self.words[STOPPED] >= call

    def dropped(self, call: int) -> bool:
        return self.words[DROPPED] >= call
