"""A silo stops early enough for its own upload, and says which transfer was late."""

import asyncio

import numpy as np
import pytest
import xxhash

import umbel
from umbel.client.reporting import explanations
from umbel.client.work.task_transfers import UploadTime
from umbel.tensors import codecs
from umbel.wire import umbel_pb2 as pb
from umbel.wire.transport import TransportError

from .fakes import FakeConnection, FakeServer
from .gated_client import running

STEPS = """
import numpy as np
import umbel

class Steps(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(250, np.float32)}

    def num_examples(self, ctx):
        return 100

    def fit(self, parameters, ctx):
        for _ in ctx.steps(range(100)):
            parameters["w"] += 0.01
        return umbel.Update(parameters)

app = Steps()
"""


class UntilStopped(umbel.Client):
    def num_examples(self, ctx):
        return 10

    def fit(self, parameters, ctx):
        for _ in ctx.steps(range(10**12)):
            parameters["w"] += 1
        return umbel.Update(parameters)


def test_a_virtual_silo_whose_upload_takes_longer_than_the_grace_sends_a_partial_update(tmp_path):
    """Each transfer takes 160 s, and the grace is 60 s."""
    (tmp_path / "slow_steps.py").write_text(STEPS)
    job = umbel.Job(
        "slow_steps:app",
        rounds={"total": 1, "timeoutSeconds": 3600, "partialUpdates": "Rescale"},
        evaluation={"everyRounds": 0},
    )
    (tmp_path / "job.yaml").write_text(job.yaml())
    (tmp_path / "simulation.yaml").write_text("device: {seconds: 5000, spread: 0, mbit: 0.00005}")
    run = umbel.simulate(tmp_path / "job.yaml", out=tmp_path / "run", quiet=True)
    assert run.outcome == "Complete"
    assert run.model["w"] == pytest.approx(1, abs=0.03)


async def test_a_real_silo_stops_without_being_told(tmp_path, monkeypatch):
    """The estimate is mocked, since an upload of this length would take hours. Only it can end the training."""
    monkeypatch.setattr(UploadTime, "seconds", lambda self, length: 1e6)
    monkeypatch.setattr("umbel.core.stopping_time.MAX_LEAD_SHARE", 1.0)
    server = FakeServer({"w": np.zeros(2, np.float32)})
    async with running(UntilStopped(), server, tmp_path):
        session = await server.joined()
        session.say(server.task(1))
        ended = [asyncio.create_task(session.heard()), asyncio.create_task(server.updates.get())]
        _, waiting = await asyncio.wait(ended, return_when=asyncio.FIRST_COMPLETED)  # with or without a first step
        for task in waiting:
            task.cancel()


def test_the_estimate_follows_the_last_upload_and_before_that_the_download():
    estimate = UploadTime()
    estimate.downloaded(1000, 10.0)
    assert estimate.seconds(250) == 2.5
    estimate.missed(60.0)
    assert estimate.seconds(250) == 120.0
    estimate.uploaded(70.0)
    estimate.downloaded(1000, 1.0)
    assert estimate.seconds(250) == 70.0


def test_the_message_names_the_late_transfer():
    task = pb.Task(phase=pb.TRAIN, seconds_left=60)
    assert "download did not finish in 60 s" in explanations.too_slow(task, fetching=True)
    assert "upload did not finish in 60 s" in explanations.too_slow(task, done=True)


class Still(UntilStopped):
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(10, {"loss": float(parameters["w"].sum())})


@pytest.mark.parametrize(
    ("base", "sent", "fetched"), [("held", 7, ["int4"]), ("other", 7, [""]), ("held", 14, ["int4", ""])]
)
async def test_a_difference_is_used_only_if_it_gives_the_announced_model(tmp_path, monkeypatch, base, sent, fetched):
    server, asked = FakeServer({"w": np.zeros(8, np.float32)}), []
    difference = codecs.encode_values("int4", np.full(8, sent, np.float32))

    async def get_model(self, request, into):
        asked.append(request.codec)
        into[:] = difference if request.codec else server.model
        return xxhash.xxh3_128_digest(into)

    monkeypatch.setattr(FakeConnection, "get_model", get_model)
    async with running(Still(), server, tmp_path):
        session, held = await server.joined(), server.digest
        session.say(server.task(1, phase=pb.EVALUATE))
        await server.evaluations.get()
        server.model.view(np.float32)[:] = 7
        offer = pb.ModelDifference(base=held if base == "held" else base, digest=xxhash.xxh3_128_hexdigest(difference))
        session.say(server.task(2, phase=pb.EVALUATE, model_difference=offer))
        assert (await server.evaluations.get()).metrics["loss"] == 56
    assert asked[1:] == fetched


async def test_the_last_bytes_of_a_download_do_not_count_as_the_speed_of_the_link(tmp_path, monkeypatch):
    server, measured, whole = FakeServer({"w": np.zeros(8, np.float32)}), [], FakeConnection.get_model

    async def get_model(self, request, into):
        if not request.offset:
            request.offset = len(into) - 1
            raise TransportError("broken off", retry=True)
        return await whole(self, request, into)

    monkeypatch.setattr(FakeConnection, "get_model", get_model)
    monkeypatch.setattr(UploadTime, "downloaded", lambda self, length, seconds: measured.append(length))
    async with running(Still(), server, tmp_path):
        (await server.joined()).say(server.task(1, phase=pb.EVALUATE))
        await server.evaluations.get()
    assert (server.fetches, measured) == (1, [])
