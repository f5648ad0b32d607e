"""Silos with lines of their own and one round of uploads, in virtual time. `upload_to_end` decides as it does at the
server; what a broken or ended upload had sent is lost."""

from collections.abc import Sequence
from dataclasses import dataclass

from umbel.server.uploads.slow_uploads import RunningUpload, upload_to_end

LENGTH = 1_000_000
CHECK_SECONDS = 0.5  # how often the server checks the uploads
RETURN_SECONDS = 0.25  # until a client whose upload was ended is back


@dataclass(frozen=True)
class Line:
    """``seconds``: what a whole upload takes, ``ready``: when the training is done, ``slow_start``: seconds until
    the connection has found the speed of its line."""

    seconds: float
    ready: float = 0.0
    slow_start: float = 0.0

    def seen(self, elapsed: float, left: float) -> RunningUpload:
        """Returns the upload as the server sees it after ``elapsed`` seconds."""
        part = min(1.0, elapsed / self.seconds)
        if elapsed < self.slow_start:  # it doubles with every round trip
            part *= 2 ** -(10 * (1 - elapsed / self.slow_start))
        return RunningUpload(int(LENGTH * part), LENGTH, elapsed, left)


def play(
    lines: Sequence[Line], slots: int, timeout: float, known: dict[int, float] | None = None
) -> tuple[set[int], int]:
    """Returns the silos whose uploads were complete at the deadline, and how often an upload was ended.

    ``known``: each silo's upload time in earlier rounds. This round's times are added to it.
    """
    queue = [(False, line.ready, silo) for silo, line in enumerate(lines)]
    running: dict[int, float] = {}  # start times, by silo
    known = {} if known is None else known
    done: dict[int, float] = {}
    now, ended = 0.0, 0
    while now < timeout:
        while len(running) < slots and (here := sorted(entry for entry in queue if entry[1] <= now)):
            queue.remove(here[0])
            running[here[0][2]] = now
        look = CHECK_SECONDS * (now // CHECK_SECONDS + 1)
        arrivals = [at for _, at, _ in queue if at > now]
        ends = [since + lines[silo].seconds for silo, since in running.items()]
        now = min([look, timeout, *arrivals, *ends])
        for silo, since in list(running.items()):
            if since + lines[silo].seconds <= now:
                done[silo] = known[silo] = now - since
                del running[silo]
        if now < look:
            continue
        order = sorted(running)
        there = [lines[silo].seen(now - running[silo], timeout - now) for silo in order]
        waiting = [known.get(silo) for _, ready, silo in sorted(queue) if ready <= now]
        if (index := upload_to_end(there, waiting, done.values())) is not None:
            known[order[index]] = there[index].seconds or 0.0
            del running[order[index]]
            queue.append((True, now + RETURN_SECONDS, order[index]))
            ended += 1
    return set(done), ended


def most(lines: Sequence[Line], slots: int, timeout: float) -> int:
    """Returns an upper bound on the uploads that finish in time: the shortest ones, split freely over the slots."""
    total, count = 0.0, 0
    for seconds in sorted(line.seconds for line in lines if line.ready + line.seconds <= timeout):
        total += seconds
        count += total <= slots * timeout
    return count
