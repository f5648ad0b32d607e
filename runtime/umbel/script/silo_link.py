"""The script's end of the connection to its silo."""

from __future__ import annotations

import os
import select
import sys
from collections.abc import Iterable, Iterator
from multiprocessing.connection import Connection
from typing import Any

from umbel.script.messages import STOP, Answer, Message, NamedArray, ScriptTask
from umbel.sdk.reported_metrics import Remark


class SiloLink:
    """The connection to the silo. ``task`` is the one that the script has to answer next."""

    def __init__(self, connection: Connection) -> None:
        self.task = ScriptTask("initial")
        self._connection = connection
        self._stopped = False
        self._poll = select.poll()  # it is asked at every step, for which the connection's own is too slow
        self._poll.register(connection, select.POLLIN)

    def answer(self, answer: Answer, tensors: Iterable[tuple[str, Any]] = ()) -> None:
        """Answers the task, and waits for the next one."""
        for name, array in tensors:
            self.send(NamedArray(name, array))
        sys.stdout.flush()  # the process may be ended while it waits
        self.send(answer)
        self.task, self._stopped = self._receive(), False

    def fetch(self, which: str) -> Iterator[NamedArray]:
        self.send(which)
        return iter(self._receive, None)

    def remark(self, about: str, text: str) -> None:
        self.send(Remark(about, text))

    def send(self, message: Message) -> None:
        self._connection.send(message)

    def is_stopped(self) -> bool:
        """Whether the round is about to close. During a training, the silo sends nothing else by itself."""
        self._stopped = self._stopped or bool(self._poll.poll(0))
        return self._stopped

    def _receive(self) -> Any:
        try:
            while isinstance(message := self._connection.recv(), str) and message == STOP:
                self._stopped = True
        except (EOFError, OSError):  # the silo is gone, and the script must not catch that and go on
            os._exit(1)
        return message
