"""Notes the rounds for which a silo sends an update, so that its agent can put them into the audit record.

The agent gets them in the message with which a client ends its job. A client may be stopped or killed before that, so
it also keeps the rounds so far where its agent can read them afterwards.
"""

import contextlib
import itertools
import json
import logging
from collections.abc import Sequence
from pathlib import Path

from umbel.common import files

log = logging.getLogger("umbel.client")

FILE = "sent-rounds.jsonl"
SO_FAR = "sent-so-far.json"  # in the state, where an agent on the same machine reads it
LONGEST = 2000  # characters of the summary, because Kubernetes cuts a container's last message at 4096


class SentRounds:
    """The rounds of one job for which the silo has sent an update since it joined.

    Args:
        pod_messages: The files of a pod's termination message, which Kubernetes shows however the container has ended.
    """

    def __init__(self, state: Path, job: str, pod_messages: Sequence[Path] = ()) -> None:
        self.job = job
        self._state = state
        self._pod_messages = pod_messages
        self._noted = _noted(state, job)
        self.add(None)

    def add(self, round_: int | None) -> None:
        """Notes a round, as `note` does, and renews the message about all rounds so far."""
        note(self._state, self.job, round_)
        self._noted.add(round_)
        message = json.dumps({"sentSoFar": _as_ranges(self._noted)})
        try:
            for path in self._pod_messages:
                path.write_text(message)  # this file is a mount and cannot be replaced
            files.replace(self._state / SO_FAR, message.encode())
        except OSError as error:
            log.warning("the audit record may lack rounds if this client is stopped early: %s", error)


def note(state: Path, job: str, round_: int | None) -> None:
    """Records a round in the silo's state directory.

    Call this before the update is sent, so that the round counts even if the server does not get or use the update.

    Args:
        round_: None when the silo joins. That entry distinguishes "nothing was sent" from "nothing was recorded".
    """
    try:
        with (state / FILE).open("a", encoding="utf-8") as file:
            file.write(json.dumps([job, round_]) + "\n")
    except OSError as error:
        log.warning("%s cannot be written, so the audit record may lack a round: %s", state / FILE, error.strerror)


def summary(state: Path, job: str) -> str | None:
    """Returns the job's rounds like "1-4,6"; None if they were not noted. If that is too long, returns the first and
    the last round, and their number."""
    noted = _noted(state, job)
    return _as_ranges(noted) if noted else None


def _noted(state: Path, job: str) -> set[object]:
    noted: set[object] = set()
    with contextlib.suppress(OSError):
        for line in (state / FILE).read_bytes().splitlines():
            with contextlib.suppress(ValueError, TypeError):
                of_job, round_ = json.loads(line)
                noted |= {round_} if of_job == job else set()
    return noted


def _as_ranges(noted: set[object]) -> str:
    rounds = sorted(entry for entry in noted if isinstance(entry, int))
    runs = (
        [round_ for _, round_ in run] for _, run in itertools.groupby(enumerate(rounds), lambda pair: pair[1] - pair[0])
    )
    text = ",".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)
    return text if len(text) <= LONGEST else f"{len(rounds)} of {rounds[0]}-{rounds[-1]}"
