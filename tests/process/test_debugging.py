"""`breakpoint()` in a client's code: a debugger at a real terminal with `umbel run --silo`, and one line without."""

import os
import pty
import select
import signal
import termios
import time
from collections.abc import Iterator

import pytest

from umbel.client.scripts.start import EXIT_SIGNAL

from .harness import PATIENCE, Run, looping, manifest

pytestmark = pytest.mark.process

PROMPT = "(Pdb) "
QUIT = "q\ny\n"  # pdb asks whether to quit
JOB = manifest(app={"client": "debugged:app"}, rounds={"total": 2, "timeoutSeconds": 600}, metrics=[])


class Person:
    """Types at a terminal, and reads there."""

    def __init__(self) -> None:
        self.end, self.terminal = pty.openpty()
        self.seen = ""

    def type(self, keys: str) -> None:
        os.write(self.end, keys.encode())

    def read_until(self, words: str) -> str:
        """Returns the output since the last call, up to ``words``."""
        limit = time.monotonic() + 2 * PATIENCE
        while words not in self.seen:
            assert time.monotonic() < limit, f"waited for {words!r}, and read {self.seen!r}"
            if select.select([self.end], [], [], 0.1)[0]:
                self.seen += os.read(self.end, 1 << 16).decode().replace("\r", "")
        shown, _, self.seen = self.seen.partition(words)
        return shown

    def sees_typing(self) -> bool:
        return bool(termios.tcgetattr(self.terminal)[3] & termios.ECHO)


@pytest.fixture
def person() -> Iterator[Person]:
    made = Person()
    yield made
    os.close(made.end)
    os.close(made.terminal)


def test_a_person_looks_round_in_the_training_of_one_silo_and_lets_it_go_on(run: Run, person: Person) -> None:
    run.start(JOB, "--silo", "silo-2", terminal=person.terminal)
    assert "debugged.py(19)fit()" in person.read_until(PROMPT)
    person.type("p ctx.silo, int(answer + 1)\n")
    assert "('silo-2', 43)" in person.read_until(PROMPT)
    person.type("c\n")
    after = person.read_until("report  ")
    assert "Complete: 2 rounds, loss 84" in after
    assert "breakpoint() is ignored" not in after
    assert run.wait() == 0
    assert [(record["full"], record["invited"]) for record in run.history()] == [(3, 3)] * 2


@pytest.mark.parametrize("keys", ["\x03", QUIT], ids=["Ctrl-C", "q"])
def test_leaving_the_debugger_stops_the_run_and_the_terminal_is_as_it_was(run: Run, person: Person, keys: str) -> None:
    run.start(JOB, "--silo", "silo-2", terminal=person.terminal)
    person.read_until(PROMPT)
    person.type(keys)
    assert "Traceback" not in person.read_until("Stopped. Continue with: umbel run --resume")
    assert run.wait() == 130
    assert person.sees_typing()


@pytest.mark.parametrize(("keys", "code"), [("c\n", 0), (QUIT, 130), ("\x03", 130)], ids=["c", "q", "Ctrl-C"])
def test_a_script_has_the_debugger_too(run: Run, person: Person, keys: str, code: int) -> None:
    run.start(looping("2", "1"), "--silo", "silo-2", terminal=person.terminal)
    person.read_until(PROMPT)
    person.type("p epoch + 42\n")
    assert "43" in person.read_until(PROMPT)
    person.type(keys)
    assert "Traceback" not in person.read_until("Stopped. Continue" if code else "Complete: 2 rounds")
    assert run.wait() == code


def test_ctrl_c_and_the_silos_stop_may_reach_the_debugger_together(run: Run, person: Person) -> None:
    run.start(looping("2", "1"), "--silo", "silo-2", terminal=person.terminal)
    person.read_until(PROMPT)
    person.type("import os; os.getpid()\n")
    script = int(person.read_until(PROMPT).split()[-1])
    os.kill(script, signal.SIGSTOP)
    os.killpg(os.tcgetpgrp(person.end), signal.SIGINT)  # as Ctrl-C does, but it is pending when the call returns
    os.kill(script, EXIT_SIGNAL)
    os.kill(script, signal.SIGCONT)
    assert "Traceback" not in person.read_until("Stopped. Continue")
    assert run.wait() == 130


def test_without_a_terminal_it_is_passed_over_with_a_line_that_names_the_option(run: Run) -> None:
    run.start(JOB).complete()
    said = run.said()
    assert said.count("breakpoint() is ignored (debugged.py, line 19); to stop there: umbel run JOB --silo silo-") == 1
    assert "Pdb" not in said + "".join(run.client_log(f"silo-{n}") for n in (1, 2, 3))
