"""``python -m umbel.programs.at_server``: the process in which a job's program runs. It gets sums, never one answer."""

import os
import signal
import socket
import sys
import traceback
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from umbel.client.environment.user_process import StartedBy, UserProcess, prepared
from umbel.client.loader import LoadError, print_cause
from umbel.common import files
from umbel.common.processes import lifeline
from umbel.common.processes.child import ChildMessage, Parent
from umbel.core.questions.answering import Answer
from umbel.core.questions.asking import AskedSilos, pack_arguments, reason_of, result_of
from umbel.programs.journal import ProgramJournal
from umbel.programs.loading import load_program
from umbel.sdk.questions import RESULT_FILE, ProgramContext, ProgramError, Refusal, SilosRefused


class ServerLink:
    """A program's link to the server: it passes questions on, and keeps the program's files in the server's folder."""

    def __init__(self, server: Parent, work: Path, results: Path) -> None:
        self.journaling = True
        self.warning = ""
        self._server = server
        self._results = results
        with self._writing():
            results.mkdir(exist_ok=True)
            self._journal = ProgramJournal(work)
            self.state = self._journal.saved()

    @contextmanager
    def _writing(self) -> Iterator[None]:
        """Reports an OSError during a write to the server as a disk error.

        A full disk is not the program's fault. The server ends this process and itself, to be started again.
        """
        try:
            yield
        except OSError as error:
            self._server.send({"is": "disk", "errno": error.errno, "text": error.strerror})
            _receive(self._server)

    def ask(self, name: str, payload: bytes) -> Answer:
        with self._writing():
            total = self._journal.replay(name, payload) if self.journaling else None
        if total is not None:
            self._server.send({"is": "replayed"})
        else:
            self._server.send({"is": "question", "name": name}, payload)
            fields, total = _receive(self._server)
            if "refusals" in fields:
                raise SilosRefused(name, {silo: Refusal(*why) for silo, why in fields["refusals"].items()})
            if "fault" in fields:
                raise ProgramError(fields["fault"])
            if self.journaling:
                with self._writing():
                    self._journal.append(name, payload, total)
        return Answer.from_bytes(bytearray(total))

    def save(self, state: Mapping[str, Any]) -> None:
        packed = pack_arguments("ctx.save", state)
        with self._writing():
            self._journal.save(packed)

    def write(self, name: str, content: bytes) -> None:
        with self._writing():
            files.replace(self._results / name, content, durable=True)

    def progress(self, text: str) -> None:
        self._server.send({"is": "progress", "text": str(text)})


def _connect() -> Parent:
    """Ties this process to the server. It ignores INT and TERM, because the server handles them."""
    lifeline.hold()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: None)  # unlike SIG_IGN, this is not passed on to the code's own children
    connection = socket.socket(fileno=int(sys.argv.pop()))
    connection.set_inheritable(False)
    return Parent(connection)


def _receive(server: Parent) -> ChildMessage:
    """Returns the server's next message. Without a server the process ends, in a way that the program cannot catch."""
    message = server.receive()
    if message is None:
        os._exit(0)
    return message


def main() -> None:
    server = _connect()
    setup, _ = _receive(server)
    try:
        with prepared(UserProcess(StartedBy.SERVER)):
            program = load_program(setup["program"], setup["paths"], setup["context"]["seed"])
    except LoadError as error:
        print_cause(error)
        server.send({"is": "unloadable", "text": str(error)})
    else:
        server.send({"is": "loaded"})
        keeper = ServerLink(server, Path(setup["work"]), Path(setup["results"]))
        context = ProgramContext(keeper, state=keeper.state, **setup["context"])
        try:
            keeper.write(RESULT_FILE, result_of(program, AskedSilos(setup["silos"], keeper.ask), context).encode())
            server.send({"is": "complete", "text": keeper.warning})
        except ProgramError as error:
            if error.__cause__ is not None:
                traceback.print_exception(error.__cause__)
            server.send({"is": "failed", "reason": reason_of(error), "text": str(error)})
    _receive(server)


if __name__ == "__main__":
    main()
