"""Replaces ``breakpoint()`` where nobody can type, by a message that says how to get a debugger.

In a silo the code then continues, because a forgotten breakpoint must not cost a job its silos. At the server, which
makes the first model, it is an error, so that the user sees it before the training begins.
"""

import contextlib
import logging
import os
import signal
import sys
import traceback
from bdb import BdbQuit
from collections.abc import Callable, Iterator
from types import FrameType

from umbel.sdk.api import Unsupported

log = logging.getLogger("umbel.client")


def pass_over(silo: str, tell: Callable[[str, str], None]) -> None:
    """Makes ``breakpoint()`` write one line to the log, and pass it to ``tell`` with its place.

    Does nothing if a terminal is there, or if ``PYTHONBREAKPOINT`` names a debugger.
    """
    if not os.environ.get("PYTHONBREAKPOINT") and _no_terminal():
        sys.breakpointhook = _hook(silo, tell)


def refuse() -> None:
    """Makes ``breakpoint()`` raise Unsupported, under the same conditions."""
    if not os.environ.get("PYTHONBREAKPOINT") and _no_terminal():
        sys.breakpointhook = _refused


@contextlib.contextmanager
def raising_quit() -> Iterator[None]:
    """Raises BdbQuit if the user leaves pdb in this block. pdb calls ``sys.exit(1)``, as failing code would."""
    try:
        yield
    except SystemExit as error:
        frame, _ = list(traceback.walk_tb(error.__traceback__))[-1]
        if frame.f_globals.get("__name__") == "pdb":
            raise BdbQuit from None
        raise


def left() -> None:
    """Ends the client as Ctrl-C would, because its user has left the debugger with ``q``."""
    if not _no_terminal():
        os.kill(os.getppid(), signal.SIGINT)


def _refused(*_: object, **__: object) -> None:
    fault = f"breakpoint() in {_place(sys._getframe(1))}, which runs in the server, without a terminal"
    raise Unsupported(f"{fault}; remove it, or debug a silo: umbel run JOB --silo NAME")


def _place(frame: FrameType) -> str:
    return f"{os.path.basename(frame.f_code.co_filename)}, line {frame.f_lineno}"


def _no_terminal() -> bool:
    """Whether stdin is closed or /dev/null."""
    try:
        return os.path.samestat(os.fstat(0), os.stat(os.devnull))
    except OSError:  # stdin is closed
        return True


def _hook(silo: str, tell: Callable[[str, str], None]) -> Callable[..., None]:
    reported_places: set[str] = set()

    def passed(*_: object, **__: object) -> None:
        place = _place(sys._getframe(1))
        text = f"breakpoint() is ignored ({place}); to stop there: umbel run JOB --silo {silo}"
        if place not in reported_places:
            reported_places.add(place)
            tell(text, place)
            log.warning(text)

    return passed
