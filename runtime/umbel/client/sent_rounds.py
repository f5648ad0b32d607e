"""Notes the rounds for which a silo sends an update, so that its agent can put them into the audit record.

The agent gets them in the message with which a client ends its job. A client may be stopped or killed before that, so
it also keeps the rounds so far where its agent can read them afterwards.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import logging
from collections.abc import Iterable
from pathlib import Path

from umbel import files

log = logging.getLogger("umbel.client")

FILE = "sent-rounds.jsonl"
SO_FAR = "sent-so-far.json"  # in the state, where an agent on the same machine reads it
LONGEST = 2000  # characters of the summary, because Kubernetes cuts a container's last message at 4096


def note(state: Path, job: str, round_: int | None, pod_messages: Iterable[Path] = ()) -> None:
    """Is called before an update leaves, so a round counts although the server may not get or use the update.
    ``round_``: None when the silo joins, so that having sent nothing can be told from not having counted.
    ``pod_messages``: a pod's termination message, which Kubernetes shows however its container has ended."""
    try:
        with (state / FILE).open("a", encoding="utf-8") as file:
            file.write(json.dumps([job, round_]) + "\n")
        message = json.dumps({"sentSoFar": summary(state, job)})
        files.replace(state / SO_FAR, message.encode())
        for path in pod_messages:
            path.write_text(message)  # this file is a mount and cannot be replaced
    except OSError as error:
        where = error.filename or state
        log.warning("%s cannot be written, so the audit record may lack a round: %s", where, error.strerror)


def summary(state: Path, job: str) -> str | None:
    """Returns the job's rounds like "1-4,6"; None if they were not noted. If that is too long, returns the first and
    the last round, and their number."""
    noted = set()
    with contextlib.suppress(OSError):
        for line in (state / FILE).read_bytes().splitlines():
            with contextlib.suppress(ValueError, TypeError):
                of_job, round_ = json.loads(line)
                noted |= {round_} if of_job == job else set()
    if not noted:
        return None
    rounds = sorted(it for it in noted if isinstance(it, int))
    runs = ([round_ for _, round_ in run] for _, run in itertools.groupby(enumerate(rounds), lambda it: it[1] - it[0]))
    text = ",".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)
    return text if len(text) <= LONGEST else f"{len(rounds)} of {rounds[0]}-{rounds[-1]}"
