"""The count of a device's jobs survives restarts, full disks and damage, and finished jobs leave only their model."""

import errno
import math
import shutil
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest

from umbel.client.channel.process import DiskFault
from umbel.client.reporting.ending import final_job
from umbel.client.storage.job_ledger import JobLedger
from umbel.client.storage.tensor_files import write_tensors
from umbel.errors import CliError
from umbel.privacy.count_copies import JobCopy
from umbel.privacy.rdp_accountant import BudgetPlan
from umbel.privacy.stored_budget import StoredBudget


def store_model(folder: Path, uid: str) -> None:
    write_tensors(folder / "model.safetensors", {"w": np.zeros(3)}, {"job_uid": uid, "round": "1"})


def start_job(ledger: JobLedger, uid: str) -> Path:
    folder = ledger.open(uid)
    ledger.charge(uid)
    return folder


def test_a_job_is_counted_once_and_across_restarts(tmp_path):
    ledger = JobLedger(tmp_path, 2)
    ledger.open("never gave a task")
    assert ledger.used == 0
    first = start_job(ledger, "a")
    ledger.charge("a")
    ledger = JobLedger(tmp_path, 2)
    assert (ledger.used, ledger.may_join("a"), first.is_dir()) == (1, True, True)
    second = start_job(ledger, "b")
    ledger = JobLedger(tmp_path, 2)
    assert [ledger.may_join(uid) for uid in "abc"] == [False, True, False]
    assert list((tmp_path / "jobs").iterdir()) == [second]
    assert not ledger.is_done
    ledger.finish("b")
    assert JobLedger(tmp_path, 2).is_done
    assert not JobLedger(tmp_path, 3).is_done


def test_the_open_job_keeps_its_state_until_another_job_gives_a_task(tmp_path):
    ledger = JobLedger(tmp_path, math.inf)
    first = start_job(ledger, "a")
    ledger.open("b")
    assert first.is_dir()
    assert ledger.may_join("a")


def test_finishing_keeps_only_the_model_and_the_counts(tmp_path):
    ledger = JobLedger(tmp_path, math.inf)
    (tmp_path / "participations.json").write_text('{"a": 1}')
    store_model(start_job(ledger, "a"), "a")
    ledger.finish("a")
    start_job(ledger, "failed without a model")
    ledger.finish("failed without a model")
    assert final_job(tmp_path) == "a"
    assert {path.name for path in tmp_path.rglob("*")} == {
        "count-copies.json",
        "jobs",
        "jobs.json",
        "model.safetensors",
        "participations.json",
    }


def test_a_job_without_a_task_counts_only_if_it_leaves_a_model(tmp_path):
    ledger = JobLedger(tmp_path, 1)
    ledger.open("failed")
    ledger.finish("failed")
    assert (ledger.used, ledger.may_join("failed")) == (0, False)
    store_model(ledger.open("a"), "a")
    ledger.finish("a")
    assert (ledger.is_done, final_job(tmp_path)) == (True, "a")


def test_a_power_cut_after_storing_the_model_is_repaired_at_the_next_start(tmp_path):
    store_model(start_job(JobLedger(tmp_path, 1), "a"), "a")
    assert JobLedger(tmp_path, 1).is_done
    assert final_job(tmp_path) == "a"


def test_a_job_whose_folder_is_lost_is_not_joined_again(tmp_path):
    shutil.rmtree(start_job(JobLedger(tmp_path, 5), "a"))
    assert not JobLedger(tmp_path, 5).may_join("a")


def test_a_full_disk_changes_no_count_and_deletes_no_state(tmp_path, monkeypatch):
    ledger = JobLedger(tmp_path, 2)
    first = start_job(ledger, "a")
    ledger.open("b")
    with monkeypatch.context() as patch:
        patch.setattr("os.fsync", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
        with pytest.raises(OSError, match="No space"):
            ledger.charge("b")
        with pytest.raises(DiskFault, match="free up disk space"):
            ledger.finish("a")
    assert (ledger.used, JobLedger(tmp_path, 2).used, first.is_dir()) == (1, 1, True)


@pytest.mark.parametrize(
    "content", [None, "", "{}", "[]", '{"jobs": [1], "current": null}', '{"jobs": [], "current": "a"}']
)
def test_a_damaged_or_missing_ledger_stops_the_client(tmp_path, content):
    folder = start_job(JobLedger(tmp_path, 1), "a")
    (tmp_path / "jobs.json").unlink()
    if content is not None:
        (tmp_path / "jobs.json").write_text(content)
    with pytest.raises(CliError, match=r"jobs\.json: cannot read the count"):
        JobLedger(tmp_path, 1)
    assert folder.is_dir()


def test_jobs_from_before_the_option_count(tmp_path):
    store_model(tmp_path, "a")
    (tmp_path / "participations.json").write_text('{"a": 1, "b": 1}')
    ledger = JobLedger(tmp_path, 2)
    assert [ledger.may_join(uid) for uid in "abc"] == [False, True, False]


@pytest.mark.parametrize("name", ["count-copies.json", "participations.json", "jobs/*/budget.json"])
@pytest.mark.parametrize("content", ["", "[]", '{"a": -1}'])
def test_any_damaged_count_stops_the_client(tmp_path, name, content):
    (start_job(JobLedger(tmp_path, 1), "a") / "budget.json").touch()
    (tmp_path / "participations.json").write_text('{"a": 1}')
    next(tmp_path.glob("jobs/*/budget.json")).write_text('{"trainings": 1, "evaluations": 0}')
    (path,) = tmp_path.glob(name)
    path.write_text(content)
    for _ in range(2):
        with pytest.raises(CliError, match=f"{path.name}: cannot read the count .* keep this device out of the pool"):
            JobLedger(tmp_path, 1)


def test_deleting_the_ledger_with_its_folders_stops_the_client(tmp_path):
    start_job(JobLedger(tmp_path, 1), "a")
    shutil.rmtree(tmp_path / "jobs")
    (tmp_path / "jobs.json").unlink()
    with pytest.raises(CliError, match="cannot read the count"):
        JobLedger(tmp_path, 1)


@pytest.mark.parametrize("witness", ["count-copies.json", "participations.json"])
def test_an_older_ledger_adds_no_jobs(tmp_path, witness):
    ledger = JobLedger(tmp_path, 2)
    start_job(ledger, "a")
    older = (tmp_path / "jobs.json").read_bytes()
    start_job(ledger, "b")
    if witness == "participations.json":  # as in the state of an earlier release
        (tmp_path / "count-copies.json").unlink()
        (tmp_path / witness).write_text('{"a": 1, "b": 1}')
    (tmp_path / "jobs.json").write_bytes(older)
    assert [JobLedger(tmp_path, 2).may_join(uid) for uid in "abc"] == [False, True, False]


@pytest.mark.parametrize("fault", ["restored", "deleted"])
def test_the_budget_of_dp_sgd_outlasts_its_file(tmp_path, fault):
    plan = BudgetPlan(training=0.5, evaluation=0.0, trainings=2, evaluations=0)
    ledger = JobLedger(tmp_path, 1)
    folder = start_job(ledger, "a")
    budget = StoredBudget(folder, plan, JobCopy(ledger.copies, "a"))
    budget.charge("trainings", 1)
    older = (folder / "budget.json").read_bytes()
    budget.charge("trainings", 2)
    (folder / "budget.json").unlink()
    if fault == "restored":
        (folder / "budget.json").write_bytes(older)
    assert not StoredBudget(folder, plan, JobCopy(JobLedger(tmp_path, 1).copies, "a")).has_room("trainings", 1)


def test_a_job_from_before_the_option_keeps_its_state(tmp_path):
    store_model(tmp_path, "a")
    (tmp_path / "data-history.json").write_text('{"job": "b"}')
    (tmp_path / "budget.json").write_text('{"trainings": 4, "evaluations": 1}')
    ledger = JobLedger(tmp_path, 2)
    assert [ledger.may_join(uid) for uid in "abc"] == [False, True, False]
    assert (ledger.open("b"), ledger.copies.count("b", "trainings")) == (tmp_path, 4)
    store_model(tmp_path, "b")
    ledger.finish("b")
    assert (ledger.is_done, final_job(tmp_path)) == (True, "b")


def test_a_budget_without_a_uid_counts_as_a_job(tmp_path):
    (tmp_path / "budget.json").write_text('{"trainings": 4, "evaluations": 1}')
    assert not JobLedger(tmp_path, 1).may_join("a")


@pytest.mark.parametrize("name", ["budget.json", "private-000003.safetensors"])
def test_the_option_cannot_be_removed_during_a_job_with_a_state_of_its_own(tmp_path, name):
    ledger = JobLedger(tmp_path, 1)
    folder = start_job(ledger, "a")
    ledger.require_no_job_folder()
    (folder / name).touch()
    with pytest.raises(CliError, match="keep that option"):
        ledger.require_no_job_folder()


def test_the_state_of_the_client_in_c_is_refused(tmp_path):
    (tmp_path / "participations").touch()
    with pytest.raises(CliError, match="has the counts of the client in C"):
        JobLedger(tmp_path, 1)


def test_a_uid_is_never_a_path(tmp_path):
    assert JobLedger(tmp_path, 1).open("../../x").parent == tmp_path / "jobs"


def test_two_clients_cannot_share_a_ledger(tmp_path):
    with JobLedger.locked(tmp_path, 1), pytest.raises(CliError, match="another client"), JobLedger.locked(tmp_path, 1):
        pass
