"""Keeps a long run going if its output cannot be printed.

This happens if the terminal lacks a character, or if the output goes to a file on a full disk. That output is lost, but
the exit code, the logs and the report still tell the result.
"""

import contextlib
import os
import select
import sys
from collections.abc import Iterator
from io import TextIOWrapper
from typing import Any, TextIO


def show_everything() -> None:
    """Print ? in place of characters that the terminal's encoding lacks."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(errors="replace")


class TolerantStream:
    """A stream whose writes do not raise OSError, except for a pipe that is closed at the other end."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        with _unless_full():
            self._stream.write(text)
        return len(text)

    def flush(self) -> None:
        with _unless_full():
            self._stream.flush()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextlib.contextmanager
def _unless_full() -> Iterator[None]:
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError:
        return


def keep_going() -> None:
    """From now on, do not fail if standard output or standard error goes to a full disk."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is not None and not isinstance(stream, TolerantStream):  # None: it was closed by the shell
            setattr(sys, name, TolerantStream(stream))


def is_reader_gone() -> bool:
    """Whether standard output or standard error goes to a pipe that is closed at the other end."""
    poller = select.poll()
    for descriptor in (1, 2):
        poller.register(descriptor, select.POLLOUT)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poller.poll(0))


def discard_unread() -> bool:
    """Discards the output that waits for a closed pipe, and returns whether there was any.

    Python would otherwise fail to flush it at its exit, and replace the exit code by 120.
    """
    has_unread = False
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            with _unless_full(), contextlib.suppress(ValueError):  # a job's code may have closed the stream
                stream.flush()
        except BrokenPipeError:
            has_unread = True
            with open(os.devnull, "wb") as nowhere:
                os.dup2(nowhere.fileno(), stream.fileno())
    return has_unread
