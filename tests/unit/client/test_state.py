"""A silo's state advances only with a round that the server has committed. Each step here is a new process."""

from pathlib import Path

import numpy as np
import pytest

from umbel.client.channel.requests import TaskRequest
from umbel.client.storage import checkpoints
from umbel.client.storage.client_files import ClientFiles
from umbel.client.storage.tensor_files import DamagedState, read_tensors
from umbel.core import silo_state
from umbel.script.messages import Checkpoint


def train(folder: Path, round_: int, receipt: int, attempt: int = 1, best: int | None = None) -> tuple[int, int]:
    """Counts one up. Returns the count that the training began with, and its receipt."""
    files = ClientFiles(folder, "uid")
    said = {"receipt": receipt, "committed_round": round_ - 1, "best_round": best}
    task = TaskRequest(True, round_, token=f"{round_}/{attempt}", **said)
    count = int(files.state_for(task).get("h", 0))
    return count, files.propose(task, {"h": np.array(count + 1)})


def test_only_a_committed_training_counts(tmp_path):
    _, abandoned = train(tmp_path, 1, 0)
    count, committed = train(tmp_path, 1, 0, attempt=2)
    assert (count, ClientFiles(tmp_path, "uid").receipt) == (0, committed)
    assert committed != abandoned
    assert train(tmp_path, 2, committed)[0] == 1
    assert train(tmp_path, 3, committed)[0] == 1, "the update of round 2 was refused"


def test_a_repeated_task_has_the_same_receipt(tmp_path):
    assert train(tmp_path, 1, 0) == train(tmp_path, 1, 0)


def test_the_state_goes_back_with_a_server_that_has_lost_a_checkpoint(tmp_path):
    _, first = train(tmp_path, 1, 0)
    _, second = train(tmp_path, 2, first)
    assert train(tmp_path, 3, second)[0] == 2
    assert train(tmp_path, 2, 0, attempt=2)[0] == 1


@pytest.mark.parametrize(("closing_round", "expected"), [(2, 2), (0, 1)], ids=["closed", "continued"])
def test_a_script_trains_on_from_the_state_before_its_closing_round(tmp_path, closing_round, expected):
    files = ClientFiles(tmp_path, "uid")
    for round_ in (1, 2):
        reference = checkpoints.reference_to(Checkpoint(Path("folder"), closing=round_ == 2), round_, 0)
        state = {silo_state.USER + checkpoints.REFERENCE: reference, "h": np.array(round_)}
        receipt = files.propose(TaskRequest(True, round_), state)
        files.state_for(TaskRequest(False, round_, receipt=receipt, committed_round=round_))
    task = TaskRequest(True, 3, receipt=0, closing_round=closing_round)
    assert ClientFiles(tmp_path, "uid").state_for(task)["h"] == expected


def test_two_generations_are_kept_and_that_of_the_best_model(tmp_path):
    receipt = 0
    for round_ in range(1, 7):
        _, receipt = train(tmp_path, round_, receipt, best=1)
    assert sorted(path.stem[8:] for path in tmp_path.iterdir()) == ["000001", "000004", "000005", "pending"]
    final = ClientFiles(tmp_path, "uid").keep_final({"h": np.ones(1)}, TaskRequest(False, 7, best_round=1))
    assert read_tensors(tmp_path / "best-private.safetensors")[0] == {"h": 1}
    assert read_tensors(final)[1] == {"format": "pt", "job_uid": "uid", "round": "7"}, "transformers needs the format"


def test_a_client_without_state_writes_nothing(tmp_path):
    assert ClientFiles(tmp_path, "uid").propose(TaskRequest(True, 1, receipt=0), {}) == 0
    assert not [*tmp_path.iterdir()]


def test_the_state_of_another_job_is_never_read(tmp_path):
    ClientFiles(tmp_path, "old job").begin({"h": np.array(5)})
    assert train(tmp_path, 1, 0)[0] == 0


def test_a_write_that_is_cut_off_leaves_the_older_state(tmp_path, monkeypatch):
    ClientFiles(tmp_path, "uid").begin({"h": np.array(5)})
    with monkeypatch.context() as patched:
        patched.setattr("umbel.common.files.sync", lambda path: (_ for _ in ()).throw(OSError("disk full")))
        with pytest.raises(OSError, match="disk full"):
            train(tmp_path, 1, 0)
    assert [path.name for path in tmp_path.iterdir()] == ["private-000000.safetensors"]
    assert train(tmp_path, 1, 0)[0] == 5


def test_a_job_that_continues_another_takes_over_its_state_once(tmp_path, monkeypatch):
    earlier, later = tmp_path / "earlier", tmp_path / "later"
    earlier.mkdir()
    later.mkdir()
    _, receipt = train(earlier, 2, train(earlier, 1, 0)[1])
    monkeypatch.setenv("UMBEL_EARLIER_STATE", str(earlier))
    monkeypatch.setenv("UMBEL_EARLIER_JOB", "uid")
    for round_ in (3, 4):
        files = ClientFiles(later, "later")
        task = TaskRequest(True, round_, token="2/1", receipt=receipt, committed_round=round_ - 1)
        assert (files.receipt, files.state_for(task)["h"]) == (receipt, round_ - 1)
        receipt = files.propose(task, {"h": np.array(round_)})


def test_a_silo_notices_that_only_an_older_state_is_left(tmp_path):
    _, receipt = train(tmp_path, 2, train(tmp_path, 1, 0)[1])
    (tmp_path / "private-pending.safetensors").unlink()
    files = ClientFiles(tmp_path, "uid")
    task = TaskRequest(True, 3, receipt=receipt, committed_round=2)
    assert files.state_for(task)["h"] == 1
    assert files.is_lost(task)


def test_a_silo_notices_that_a_committed_state_is_gone(tmp_path):
    assert not ClientFiles(tmp_path, "uid").is_lost(TaskRequest(True, 1, receipt=0))
    task = TaskRequest(True, 2, receipt=train(tmp_path, 1, 0)[1], committed_round=1)
    ClientFiles(tmp_path, "uid").state_for(task)
    assert not ClientFiles(tmp_path, "uid").is_lost(task)
    for path in tmp_path.iterdir():
        path.unlink()
    assert ClientFiles(tmp_path, "uid").is_lost(task)


@pytest.mark.parametrize("damage", [lambda whole: b"", lambda whole: whole[:-1], lambda whole: whole[:-1] + b"x"])
def test_a_damaged_state_is_named(tmp_path, damage):
    _, receipt = train(tmp_path, 1, 0)
    path = tmp_path / "private-pending.safetensors"
    path.write_bytes(damage(path.read_bytes()))
    with pytest.raises(DamagedState, match=r"private-\w+\.safetensors is corrupt .* restore the file"):
        train(tmp_path, 2, receipt)


@pytest.mark.parametrize("damage", [lambda whole: b"no header", lambda whole: whole[:-1] + b"x"])
def test_a_damaged_generation_does_harm_only_if_it_is_used(tmp_path, damage):
    _, receipt = train(tmp_path, 2, train(tmp_path, 1, 0)[1])
    path = tmp_path / "private-000001.safetensors"
    path.write_bytes(damage(path.read_bytes()))
    assert train(tmp_path, 3, receipt)[0] == 2
    with pytest.raises(DamagedState, match=path.name):
        ClientFiles(tmp_path, "uid").state_for(TaskRequest(True, 2, receipt=0))


def test_changing_a_state_leaves_its_file_as_it_is(tmp_path):
    files = ClientFiles(tmp_path, "uid")
    files.begin({"h": np.array(5)})
    files.state_for(TaskRequest(True, 1, receipt=0))["h"][...] = 6
    assert train(tmp_path, 1, 0)[0] == 5
