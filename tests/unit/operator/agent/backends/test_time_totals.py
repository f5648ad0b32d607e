"""How long a job's clients ran, trained and waited in the queue."""

import sys
from pathlib import Path

import pytest
import yaml
from unit.operator.agent.silo import pod

from umbel.cli.main import run
from umbel.client.reporting import own_metrics, time_totals
from umbel.client.reporting.time_totals import Timekeeper, TimeTotals
from umbel_operator.agent.backends.kubernetes import diagnosis
from umbel_operator.agent.backends.slurm import jobs
from umbel_operator.agent.backends.slurm.scheduler.base import BatchJob
from umbel_operator.agent.storage import directory
from umbel_operator.agent.values import queue_time
from umbel_operator.agent.values.client_records import Owner
from umbel_operator.agent.values.queue_time import QueueTime, QueueWait, add_wait
from umbel_operator.api.conditions import seconds


class Clock:
    now = 1000.0

    def __call__(self) -> float:
        return self.now


def stored_totals(state: Path) -> TimeTotals | None:
    return time_totals.parse((state / time_totals.FILE).read_bytes())


async def test_the_times_of_all_starts_add_up_without_the_time_between_them(tmp_path: Path) -> None:
    clock = Clock()
    for _ in range(2):
        keeper = Timekeeper(tmp_path, clock)
        async with keeper.running():
            clock.now += 5
            with keeper.measuring("trained"):
                clock.now += 100
            with keeper.measuring("evaluated"):
                clock.now += 20
            clock.now += 600
        clock.now += 9999
    assert stored_totals(tmp_path) == TimeTotals(starts=2, ran=1450, trained=200, evaluated=40)


async def test_a_training_in_progress_is_saved_and_not_counted_twice(tmp_path: Path) -> None:
    clock = Clock()
    keeper = Timekeeper(tmp_path, clock)
    async with keeper.running():
        with keeper.measuring("trained"):
            clock.now += 60
            keeper.save()
            assert stored_totals(tmp_path) == TimeTotals(starts=1, ran=60, trained=60)
            clock.now += 30
    assert stored_totals(tmp_path) == TimeTotals(starts=1, ran=90, trained=90)


def test_totals_that_cannot_be_saved_cause_one_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / time_totals.FILE).mkdir()
    keeper = Timekeeper(tmp_path, Clock())
    for _ in range(3):
        keeper.save()
        assert caplog.text.count("the job's times may be too low") == 1


@pytest.mark.parametrize("text", ["", "[]", '{"starts": 1}', '{"starts": 1, "ran": NaN, "trained": 0, "evaluated": 0}'])
def test_damaged_totals_are_ignored(text: str) -> None:
    assert time_totals.parse(text.encode()) is None


def test_each_wait_counts_once_however_often_it_is_observed() -> None:
    stored = QueueTime()
    for wait, now, total, is_written in (
        (QueueWait(1000, None), 1010, 0, False),
        (QueueWait(1000, None), 1300, 300, True),
        (QueueWait(1000, 1320), 1330, 320, True),
        (QueueWait(1000, 1320), 4000, 320, False),
        (QueueWait(5000, 5000), 5001, 320, False),
        (QueueWait(6000, 6007), 6100, 327, True),
        (QueueWait(1000, 1320), 7000, 327, False),
    ):
        updated = add_wait(stored, wait, now)
        stored = QueueTime.parse((updated or stored).text())
        assert (stored.seconds, updated is not None) == (total, is_written)


@pytest.mark.parametrize(
    ("state", "started", "ended", "expected"),
    [
        ("PENDING", 9000, None, QueueWait(100, None)),  # Slurm's estimate of the start
        ("RUNNING", 160, 9000, QueueWait(100, 160)),
        ("CANCELLED", None, 130, QueueWait(100, 130)),
        ("FAILED", None, None, None),
    ],
)
def test_a_slurm_job_waits_until_it_starts(state: str, started: float, ended: float, expected: QueueWait) -> None:
    assert jobs.queue_wait(BatchJob("1", state, "name", submitted=100, started=started, ended=ended)) == expected


@pytest.mark.parametrize("is_scheduled", [False, True])
def test_a_pod_waits_until_it_has_a_node(is_scheduled: bool) -> None:
    created = seconds("2027-01-15T08:00:00Z")
    waiting = pod()
    condition = {"type": "PodScheduled", "status": str(is_scheduled), "lastTransitionTime": "2027-01-15T08:02:00Z"}
    waiting["status"]["conditions"] = [condition]
    assert diagnosis.queue_wait(waiting) == QueueWait(created, created + 120 if is_scheduled else None)


def test_the_administrator_sees_the_totals(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    site = {"silo": "a", "policy": {"pauseAfterSeconds": 600}, "datasets": {}, "process": {"python": sys.executable}}
    (tmp_path / "site.yaml").write_text(yaml.safe_dump(site))
    owner = Owner("digits-x", "digits", "default", "1" * 36)
    folder = tmp_path / "clients" / owner.folder
    folder.parent.mkdir()
    directory.make(folder, owner, b"key")
    (folder / "client.log").write_text("trains\n")
    (folder / queue_time.FILE).write_text(QueueTime(3600, 1, 120).text())
    own_metrics.note(folder / "state", "j", own_metrics.OwnEvaluation(1, 20, {"loss": 0.5}))

    def ask(command: str) -> tuple[str, str]:
        where = [f"--site={tmp_path}/site.yaml", "--backend=process", f"--state-dir={tmp_path}"]
        assert run(["agent", command, "digits", *where]) == 0
        return tuple(capsys.readouterr())

    table, times = ask("metrics")
    assert "waited 1 h 2 min in the queue; none has recorded its running time" in times

    (folder / "state" / time_totals.FILE).write_text('{"starts": 3, "ran": 300, "trained": 48, "evaluated": 2}\n')
    times = "ran 5 min in 3 starts, trained 48 s, evaluated 2 s, and waited 1 h 2 min in the queue"
    assert ask("metrics") == (table, f"digits: its clients {times}\n")
    assert ask("logs") == ("trains\n", "")
