"""What passes a silo's preflight, and what it tries under differential privacy. The server is a fake."""

import asyncio
from pathlib import Path

import numpy as np
import pytest

from umbel.client.channel.process import CodeFault, Process
from umbel.client.channel.requests import ClientSetup
from umbel.client.connection import preflight
from umbel.client.connection.training_member import TrainingMember
from umbel.client.eligibility.guard import EligibilityGuard
from umbel.client.privacy.protection import Protection
from umbel.client.protocol.running_task import RunningTask
from umbel.client.work.user_code import UserCode
from umbel.common.contracts.protocol_features import RULES_OF_0_12
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.wire import umbel_pb2 as pb

from ..rounds import play
from .fakes import EAGER, FakeServer

pytestmark = pytest.mark.process

SOURCE = """\
import os, signal, threading, umbel

def note(text):
    with open(__file__ + ".trace", "a") as trace:
        print(text, file=trace)

note("import")

class App(umbel.Client):
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(20, {{"loss": 1 / float(parameters["w"][0])}})

    def num_examples(self, ctx):
        note("load")
        return 20

    def fit(self, parameters, ctx):
        {}
        return umbel.Update(parameters)

app = App()
"""


async def declared(folder: Path, fit: str, said: dict[str, object] | None = None, **options) -> int:
    """Returns what the client declares after its preflight. ``said``: further fields of Welcome."""
    (folder / "study.py").write_text(SOURCE.format(fit))
    server = FakeServer({"w": np.zeros(1, np.float32)})
    welcome = server.welcome()
    welcome.welcome.preflight.task.CopyFrom(server.task(1, rounds=3).task)
    welcome.welcome.MergeFrom(pb.Welcome(**said or {}))
    server.welcome = lambda: welcome
    code = UserCode(Process(ClientSetup("study:app", "s0", str(folder), paths=(str(folder),))), folder)
    tasks = [asyncio.ensure_future(TrainingMember(code, server.connect, EAGER, **options).run())]
    tasks.append(asyncio.ensure_future(server.joined()))
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result().declared
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def test_code_that_fails_only_if_it_is_stopped_early_passes(tmp_path: Path) -> None:
    assert await declared(tmp_path, "for _ in range(2): 1 / len(list(ctx.steps(range(20))))") == 20


EVALUATES = {"preflight": pb.Preflight(evaluates=True)}


async def test_code_that_can_evaluate_only_a_trained_model_passes(tmp_path: Path) -> None:
    assert await declared(tmp_path, 'parameters["w"] += 1', EVALUATES) == 20


async def test_an_evaluation_that_also_fails_on_the_trained_model_fails(tmp_path: Path) -> None:
    with pytest.raises(CodeFault, match="ZeroDivisionError"):
        await declared(tmp_path, "pass", EVALUATES)


async def test_only_a_script_is_probed(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(preflight.probe, "check_losses", lambda losses: 1 / 0)
    assert await declared(tmp_path, 'parameters["w"] += 1', EVALUATES | {"features": [RULES_OF_0_12]}) == 20


async def test_the_code_is_started_once_for_the_trial_and_once_for_the_job(tmp_path: Path) -> None:
    await declared(tmp_path, 'note("fit")')
    assert (tmp_path / "study.py.trace").read_text().split() == ["import", "load", "fit", "import", "load"]


async def test_a_batch_job_spends_none_of_its_time_limit_on_a_trial(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    await declared(tmp_path, 'note("fit")')
    assert (tmp_path / "study.py.trace").read_text().split() == ["import", "load"]


async def test_a_call_that_takes_too_long_is_ended_and_passes(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(preflight, "KILL_SECONDS", 0.1)
    assert await declared(tmp_path, "threading.Event().wait()") == 20


async def test_a_process_that_is_killed_for_its_memory_fails(tmp_path: Path) -> None:
    with pytest.raises(CodeFault, match=r"preflight: .* SIGKILL") as raised:
        await declared(tmp_path, "os.kill(os.getpid(), signal.SIGKILL)")
    assert raised.value.why.reason == "Memory"


async def test_nothing_is_trained_while_the_silos_rules_forbid_it(tmp_path: Path) -> None:
    assert await declared(tmp_path, "1 / 0", guard=EligibilityGuard(lambda: "busy", partial=False)) == 20


async def test_no_task_begins_before_the_ledger_is_debited(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("umbel.client.privacy.protection.POLL_SECONDS", 0.0)
    noise = {"unit": "Example", "epsilon": 1, "delta": 1e-6, "clip": 1}
    terms, file = JobTerms.of(play.job(privacy={"differentialPrivacy": noise})), tmp_path / "privacy.json"
    file.write_text(PrivacyFile(terms, undebited=True).text)
    admitting = Protection(file, "s0", tmp_path).admits(RunningTask(pb.Task(phase=pb.TRAIN, round=1), 0.0))
    for text in (file.read_text(), "{", PrivacyFile(terms, ledger_order=8.0).text):
        file.write_text(text)
        admitting.send(None)  # it looks at the file once, and goes on waiting
    file.write_text(PrivacyFile(terms).text)
    assert await asyncio.ensure_future(admitting)


async def test_nothing_is_trained_under_differential_privacy_even_if_the_server_asks(tmp_path: Path) -> None:
    noise = {"unit": "Member", "epsilon": 1, "delta": 1e-6, "clip": 1}
    terms = JobTerms.of(play.job(seed=7, privacy={"differentialPrivacy": noise}))
    (tmp_path / "privacy.json").write_text(PrivacyFile(terms).text)
    said = {"noise_json": terms.noise.text, "metrics": [pb.Metric(name="loss")]}
    assert (
        await declared(tmp_path, "1 / 0", said, protection=Protection(tmp_path / "privacy.json", "s0", tmp_path)) == 20
    )
