"""Tells the people of a silo about problems with their client: short lines in a file in the silo's state directory.

`umbel run`, whose silos are on the same machine, shows them on its console. Notices are never sent to a server, because
they may contain text of the user's code.
"""

import contextlib
import json
from pathlib import Path
from typing import NamedTuple

from umbel.common.contracts.failure_report import add_remedy
from umbel.errors import described, place_of

FILE = "notices.jsonl"
FAILING = "code-failed"  # this file exists if the user's code failed in the last task
MOST = 100  # from one process, so that code with a new error in each round does not fill the disk
LONGEST = 400  # characters

CODE = "code"  # the user's code raised, or returned what cannot be sent
MEMORY = "memory"  # a rank was killed, which makes the other ranks raise
METRIC = "metric"  # a metric does not count, or was clipped
MODEL = "model"  # the training may not give the model that was meant
ROUND = "round"  # the silo's work was lost, and a change of the manifest could prevent it
DISK = "disk"  # the silo's work was lost, because its disk is full
PRIVACY = "privacy"  # the noise of the user's code protects less than it claims
DEBUG = "debug"  # a breakpoint was passed over, since nobody can type there


class Notice(NamedTuple):
    """One line for the people of a silo. ``about`` is the same for all notices about one problem, in every silo."""

    kind: str
    about: str
    text: str


class Notices:
    """The file of notices in the directory ``state``. Several processes of a silo may write to it."""

    def __init__(self, state: Path) -> None:
        self._path = state / FILE
        self._told: set[tuple[str, str]] = set()

    def tell(self, kind: str, text: str, about: str = "") -> bool:
        """Writes one notice, unless this process has already written one about the same problem. Returns whether it was
        new.

        ``about`` identifies the problem. By default this is the text.
        """
        text = " ".join(text.split())[:LONGEST]
        notice = Notice(kind, about[:LONGEST] or text, text)
        if (kind, notice.about) in self._told or len(self._told) >= MOST:
            return False
        self._told.add((kind, notice.about))
        with contextlib.suppress(OSError), self._path.open("ab") as file:  # the text is in the silo's log too
            file.write(json.dumps(notice).encode() + b"\n")
        return True

    def code_failed(self, failed: bool) -> None:
        """Notes whether the user's code failed in the last task. The site's agent learns that at the job's end, without
        the text."""
        mark = self._path.with_name(FAILING)
        with contextlib.suppress(OSError):
            if failed:
                mark.touch()
            else:
                mark.unlink(missing_ok=True)


def failing(state: Path) -> bool:
    return (state / FAILING).exists()


def raised(error: BaseException) -> tuple[str, str]:
    """Describes an exception of the user's code. Returns the text, and a key that is the same whatever values the text
    names.

    The text names the last place in the user's own code: ``the client's code raised ValueError: no such column
    (client.py, line 24, in fit)``.
    """
    name = type(error).__name__
    text = add_remedy(f"the client's code raised {described(error)}", error)
    if error.__cause__ is not None:
        text += f", because of {described(error.__cause__)}"
    text = "; ".join((text, *getattr(error, "__notes__", ())))
    place = place_of(error)
    return (f"{text} ({place})", f"{name} {place}") if place else (text, name)


def read(state: Path, start: int = 0) -> tuple[list[Notice], int]:
    """Returns the notices from byte ``start`` on, and the byte at which the next ones will begin. An incomplete last
    line is left for the next call."""
    try:
        with (state / FILE).open("rb") as file:
            file.seek(start)
            text = file.read()
    except OSError:
        return [], start
    whole = text[: text.rfind(b"\n") + 1]
    found = []
    for line in whole.splitlines():
        try:
            found.append(Notice(*map(str, json.loads(line))))
        except ValueError, TypeError:
            continue
    return found, start + len(whole)
