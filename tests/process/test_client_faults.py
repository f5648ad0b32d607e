"""Clients that die, freeze, hang, raise or are slow: the round closes without them, and they come back."""

import signal

import psutil
import pytest

from umbel.common.contracts.failure_report import KILLED

from .app.controlled import SECRET, STEPS
from .harness import Run, manifest, wait_for

pytestmark = pytest.mark.process

SILOS = ("silo-1", "silo-2", "silo-3")
FOUR = (*SILOS, "silo-4")  # a round can do without one of them
QUICK = {"UMBEL_TEST_PAUSE": "0.1"}
BACK = QUICK | {"UMBEL_TEST_GONE": "600"}  # the round waits for a silo, however slow the machine
BRIEF = {"timeoutSeconds": 2}  # an evaluation waits for everybody who is connected


def text_of(run: Run) -> str:
    """Everything that the run wrote down outside its silos, which is what a server knows."""
    files = [path for path in run.path.rglob("*") if path.is_file() and "silos" not in path.relative_to(run.path).parts]
    return "".join(path.read_text(errors="replace") for path in files)


def test_killed_before_its_upload(run: Run) -> None:
    """The client is killed while it trains. It returns within the round and repeats the task, so nothing is lost."""
    run.control.order("fit.2.silo-1", "hold")
    run.start(manifest(SILOS), launcher=BACK)
    pid = wait_for(lambda: run.control.at("silo-1", "fit", 2), "silo-1 to train")
    psutil.Process(pid).kill()
    wait_for(lambda: run.control.at("silo-1", "fit", 2) != pid, "silo-1 to train again")
    run.control.end("fit.2.silo-1")
    run.complete()
    assert run.committed() == [1, 2, 3]
    assert [record["full"] for record in run.history()] == [3, 3, 3]
    assert "silo-1 was killed by SIGKILL" in run.said()


def test_killed_after_its_upload(run: Run) -> None:
    """The update counts once, also if the client gets the task again after its restart."""
    run.control.order("fit.1.silo-2", "hold")
    run.start(manifest(SILOS), launcher=BACK)
    run.control.await_all(SILOS, "fit", 1)
    wait_for(lambda: "round 1: update accepted" in run.client_log("silo-1"), "silo-1's update to be there")
    first = run.client("silo-1")
    first.kill()
    run.client("silo-1", not_pid=first.pid)
    run.control.end("fit.1.silo-2")
    run.complete()
    assert run.committed() == [1, 2, 3]
    assert [record["full"] for record in run.history()] == [3, 3, 3]


def test_killed_within_its_upload(run: Run) -> None:
    """A 16 MB upload stops between two frames. It does not count, and the round commits the other updates."""
    size = 4_000_000
    run.control.order("fit.1.silo-2", "hold")
    job = manifest(SILOS, app={"client": "controlled:app", "config": {"size": size}}, rounds={"total": 1})
    run.start(job, launcher=BACK | {"UMBEL_TEST_STALL": "silo-1"})
    stalled = run.control.folder / "stalled-silo-1"
    wait_for(stalled.exists, "silo-1 to be half way through its upload")
    first = run.client("silo-1")
    first.kill()
    run.client("silo-1", not_pid=first.pid)
    run.control.end("fit.1.silo-2")
    run.complete()
    record = run.history()[0]
    assert (record["full"], record["lost"]) == (3, 0)
    assert record["bytesUp"] > len(SILOS) * 4 * size, "the half that was cut off was sent in vain"


def test_frozen_past_the_deadline(run: Run) -> None:
    """The round closes at its deadline with the quorum; once it thaws, the silo is back in the rounds."""
    rounds = {"total": 100_000, "timeoutSeconds": 6, "quorum": 3, "graceSeconds": 0}
    run.control.order("fit.1.silo-1", "hold")
    run.start(manifest(FOUR, rounds=rounds, evaluation=BRIEF))
    pid = wait_for(lambda: run.control.at("silo-1", "fit", 1), "silo-1 to train")
    psutil.Process(pid).suspend()
    first = run.released(1)
    run.control.end("fit.1.silo-1")
    psutil.Process(pid).resume()
    wait_for(lambda: "update accepted" in run.client_log("silo-1"), "silo-1 to be back")
    run.signal(signal.SIGINT)
    assert run.wait() == 130
    assert (first["outcome"], first["full"], first["timedOut"] + first["lost"]) == ("Committed", 3, 1)
    assert "restarting it in" not in run.said()
    assert "silo-1: not done in 6 s: raise rounds.timeoutSeconds" in run.said()


def test_an_exception_or_a_crash_in_fit_declines_the_task(run: Run) -> None:
    """The round goes on without the silo, and after a crash the next task gets a new process. What was raised is in
    the silo's own log, and nowhere else."""
    run.control.order("fit.2.silo-3", "raise")
    run.control.order("fit.3.silo-1", "crash")
    run.start(manifest(FOUR, rounds={"total": 4, "timeoutSeconds": 120})).complete()
    assert [(record["full"], record["declined"]) for record in run.history()] == [(4, 0), (3, 1), (3, 1), (4, 0)]
    assert "silo-1: the process of the client's code was killed by SIGSEGV" in run.said()
    assert "restarting it in" not in run.said()
    assert SECRET in run.client_log("silo-3")
    assert "Traceback" in run.client_log("silo-3")
    assert SECRET not in text_of(run)
    # The console is read by whoever has the silos' logs on the same machine.
    assert f"silo-3: the client's code raised RuntimeError: {SECRET} (controlled.py, line " in run.said()


def test_a_fit_that_hangs_costs_its_round_the_timeout_and_no_more(run: Run) -> None:
    run.control.order("fit.1.silo-4", "hold")
    run.start(manifest(FOUR, rounds={"total": 1, "timeoutSeconds": 4, "quorum": 3}, evaluation=BRIEF))
    record = run.released(1)
    assert (record["outcome"], record["full"], record["timedOut"]) == ("Committed", 3, 1)
    run.control.end("fit.1.silo-4")
    run.complete()


def test_a_slow_client_hears_of_the_close_and_its_partial_work_counts(run: Run) -> None:
    run.control.order("fit.1.silo-1", "slow")
    run.start(manifest(SILOS, rounds={"total": 2, "timeoutSeconds": 8, "graceSeconds": 4})).complete()
    first, second = run.history()
    assert (first["full"], first["partial"], first["timedOut"]) == (2, 1, 0)
    assert first["seconds"]["train"] < 8
    assert (second["full"], second["partial"]) == (3, 0)
    assert f"round 1: update accepted ({3} steps)" in run.client_log("silo-1")
    assert f"round 2: update accepted ({STEPS} steps)" in run.client_log("silo-1")


def test_honest_members_finish_while_another_crashes_all_the_time(run: Run) -> None:
    """Round 4 stays open for three crashes. After each, the client returns and gets the task again."""
    run.control.order("fit.2.silo-1", "hold")
    run.control.order("fit.4.silo-1", "hold")
    run.control.order("fit.4.silo-4", "die")
    rounds = {"total": 8, "updates": 3, "quorum": 3, "overSelection": 2}
    run.start(manifest(FOUR, rounds=rounds), launcher=BACK)
    # Whoever is there when a round opens is invited.
    wait_for(lambda: all("connected" in run.client_log(silo) for silo in FOUR), "everybody to be connected")
    run.control.end("fit.2.silo-1")
    wait_for(lambda: run.said().count("silo-4 was killed by SIGKILL") >= 3, "silo-4 to have crashed three times")
    run.control.end("fit.4.silo-1")
    run.complete()
    assert run.committed() == list(range(1, 9))
    assert all(record["full"] == 3 for record in run.history())


def test_too_few_silos_left_end_the_job(run: Run) -> None:
    run.control.order("fit.silo-3", "die")
    run.start(manifest(SILOS, rounds={"total": 12, "quorum": 3}), launcher=QUICK)
    assert run.wait() == 1
    assert f"silo-3 is Failed: it {KILLED}, after 5 restarts" in run.said()
    assert "warning: silo-3 ran out of memory" in run.said()
    assert "Failed: TooFewSilos: 2 of 3 silos are left and the quorum is 3" in run.said()
    assert not run.processes.family()


def test_a_run_goes_on_after_ctrl_c_and_after_its_supervisor_was_killed(run: Run) -> None:
    """Both signals reach the supervisor only, and nobody is left."""
    for round in (2, 3):
        run.control.order(f"fit.{round}", "hold")
    run.start(manifest(SILOS))
    run.control.await_all(SILOS, "fit", 2)
    run.released(1)
    everybody = run.processes.family()
    assert len(run.processes.workers()) == 8, "the run, the server, and for each silo a client and its user's code"
    run.signal(signal.SIGINT)
    assert run.wait() == 130
    assert not [p for p in everybody if p.is_running() and p.status() != psutil.STATUS_ZOMBIE]
    assert f"umbel run --resume {run.path}" in run.said()
    run.control.end("fit.2")
    run.start(None)
    run.control.await_all(SILOS, "fit", 3)
    run.released(2)
    assert len(run.processes.workers()) == 8
    run.signal(signal.SIGKILL)
    run.wait()
    wait_for(lambda: not run.processes.family(), "everybody to be gone")
    run.control.end("fit.3")
    run.start(None).complete()
    assert run.committed() == [1, 2, 3]
    assert run.endpoints["epoch"] == 3
