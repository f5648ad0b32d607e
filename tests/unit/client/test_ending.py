"""The report that a client leaves for its agent, and clients that stop because the site has started them again
elsewhere."""

import asyncio
import json
from pathlib import Path

import numpy as np
import pytest

from umbel.client.connection import already_ended, fence
from umbel.client.reporting import ending
from umbel.client.reporting.notices import Notices, failing
from umbel.client.storage.tensor_files import write_tensors
from umbel.wire import umbel_pb2 as pb

from .fakes import FakeServer

UID = "uid"  # the job that `FakeServer` serves


def with_model(folder: Path, round_: int, job: str = UID) -> Path:
    about = {"round": str(round_), "job_uid": job}
    write_tensors(folder / "model.safetensors", {"w": np.zeros(2, np.float32)}, about)
    return folder


def test_a_report_says_the_outcome_and_the_final_model(tmp_path: Path) -> None:
    report = tmp_path / "report.json"
    ending.say_ended("Complete", with_model(tmp_path, 30), UID, [report])
    assert json.loads(report.read_text()) == {"outcome": "Complete", "final": 30}
    assert [path.name for path in tmp_path.glob(".report*")] == []


def test_a_failed_job_leaves_no_model(tmp_path: Path) -> None:
    ending.say_ended("Failed", tmp_path, UID, [tmp_path / "report.json"])
    assert json.loads((tmp_path / "report.json").read_text()) == {"outcome": "Failed", "final": None}


def test_a_report_says_whether_the_code_failed_in_its_last_task_but_not_how(tmp_path: Path) -> None:
    own, report = Notices(tmp_path), tmp_path / "report.json"
    for failed in (True, True, False, True):
        own.code_failed(failed)
        ending.say_ended("Failed", tmp_path, UID, [report])
        assert json.loads(report.read_text()).get("codeFailed", False) == failed
    Notices(tmp_path).code_failed(False)  # after a restart
    assert not failing(tmp_path)


def test_a_report_that_cannot_be_written_does_not_prevent_the_others(tmp_path: Path) -> None:
    ending.say_ended("Complete", tmp_path, UID, [tmp_path / "none/report", tmp_path / "report"])
    assert (tmp_path / "report").exists()


def test_the_final_model_of_another_job_does_not_count(tmp_path: Path) -> None:
    ending.say_ended("Failed", with_model(tmp_path, 30, "another"), UID, [tmp_path / "report.json"])
    assert json.loads((tmp_path / "report.json").read_text())["final"] is None


async def greeted(server: FakeServer, answer: pb.ServerMessage) -> None:
    session = await server.sessions.get()
    assert (await session.heard()).WhichOneof("kind") == "hello"
    session.say(answer)


@pytest.mark.parametrize(("job", "found"), [(UID, UID), ("another", None)])
async def test_a_silo_has_ended_if_it_has_the_final_model_of_this_job(
    tmp_path: Path, job: str, found: str | None
) -> None:
    server = FakeServer({"w": np.zeros(2, np.float32)})
    ended = asyncio.create_task(already_ended.ended_job(with_model(tmp_path, 7, job), server.connect))
    await greeted(server, server.welcome())
    assert await ended == found


async def test_a_server_that_refuses_is_left_to_the_session(tmp_path: Path) -> None:
    server = FakeServer({"w": np.zeros(2, np.float32)})
    ended = asyncio.create_task(already_ended.ended_job(with_model(tmp_path, 7), server.connect))
    await greeted(server, pb.ServerMessage(refused=pb.Refused(reason=pb.NOT_A_MEMBER)))
    assert await ended is None


async def test_a_silo_with_a_final_model_has_ended_if_no_server_answers(tmp_path: Path) -> None:
    server = FakeServer({"w": np.zeros(2, np.float32)})
    assert await already_ended.ended_job(with_model(tmp_path, 7), server.connect, patience=0.0) == UID


async def test_without_a_final_model_the_server_is_not_asked(tmp_path: Path) -> None:
    server = FakeServer({"w": np.zeros(2, np.float32)})
    assert await already_ended.ended_job(tmp_path, server.connect) is None
    assert server.sessions.empty()


@pytest.mark.parametrize(("text", "holds"), [("t-1", True), ("t-1\n", True), ("t-2", False), ("", False)])
def test_a_client_with_the_token_in_the_file_goes_on(tmp_path: Path, text: str, holds: bool) -> None:
    (tmp_path / "token").write_text(text)
    assert fence.holds(tmp_path / "token", "t-1") == holds


def test_a_missing_file_stops_the_client_and_an_unreadable_one_does_not(tmp_path: Path) -> None:
    assert not fence.holds(tmp_path / "none", "t-1")
    assert fence.holds(tmp_path, "t-1")  # a folder: OSError, as of a file system that is away


async def test_a_client_stops_when_the_token_changes(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("t-1")
    watching = asyncio.create_task(fence.until_taken_over(tmp_path / "token", "t-1", every=0.01))
    await asyncio.sleep(0.05)
    assert not watching.done()
    (tmp_path / "token").write_text("t-2")
    async with asyncio.timeout(30):
        await watching
