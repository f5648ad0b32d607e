"""`umbel conformance` finds nothing wrong with the client in C, also when the line breaks."""

import asyncio
import subprocess
from pathlib import Path

import numpy as np
import pytest
from click.testing import CliRunner
from example_jobs.mixed import EXAMPLE, SANITIZERS, build
from process.harness import wait_for

from umbel.cli.conformance import conformance_command
from umbel.conformance import runner, suite
from umbel.conformance.scenario import Scenario
from umbel.wire import umbel_pb2 as pb

pytestmark = [pytest.mark.process, pytest.mark.system]
ROWS = f"0 {' '.join(['1'] * 64)}\n1 {' '.join(['9'] * 64)}\n" * 50


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build(tmp_path_factory.mktemp("c") / "source")


def run(program: Path, folder: Path, *more: str | Path, only: str = "", rows: str = ROWS) -> str:
    """Returns the output, after all checks were right."""
    data = folder / "digits.txt"
    data.write_text(rows)
    client = [program, "--server", "{url}", "--server-name", "{name}", "--tls", "{tls}", "--out", "{folder}/model.bin"]
    options = ["--transport", "http", "--at-once", "6", "--only", only]
    arguments = [*options, EXAMPLE / "job.yaml", "--", *client, "--data", data, "--power", folder, *more]
    done = CliRunner().invoke(
        conformance_command, [str(word) for word in arguments], standalone_mode=False, catch_exceptions=False
    )
    assert done.return_value == 0, done.output
    return done.output


def test_the_client_in_c_does_everything_right(program: Path, tmp_path: Path) -> None:
    slow = ("--pause", "20")  # so that WrapUp cuts a training short
    said = run(program, tmp_path, *slow, "--state", "{folder}")
    assert f"{len(runner.names())} of {len(runner.names())} checks passed" in said
    for note in ("at byte 0", "requested the model again", "as a device of a pool", "does not offer"):
        assert note not in said


def test_its_proximal_term_is_that_of_fedprox(program: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """All images are black zeros, so their order does not matter, and only the bias learns. It comes first."""
    received = np.linspace(-1, 1, 650, dtype=np.float32)

    async def pulls(stage: Scenario) -> None:
        stage.serve(received.view(np.uint8))
        stage.give(session := await stage.join(), 1, mu=2.0)
        update, bias = await stage.update(session, 1), received[:10].astype(float)
        for _ in range(update.header.steps_done):
            bias -= 0.1 * (np.exp(bias) / np.exp(bias).sum() - np.eye(10)[0] + 2.0 * (bias - received[:10]))
        np.testing.assert_allclose(np.frombuffer(update.data, "<f4"), np.pad(bias - received[:10], (0, 640)), atol=1e-5)

    monkeypatch.setitem(suite.CHECKS, "pulls", suite.Check(pulls, ""))
    assert "1 of 1" in run(program, tmp_path, only="pulls", rows=f"0{' 0' * 64}\n" * 100)


def test_it_gives_up_at_the_deadline(program: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Other clients may wait for Cancel, so the suite does not ask for this."""

    async def quits(stage: Scenario) -> None:
        stage.server.blocked_round = 1
        stage.give(await stage.join(), 1, seconds=0.5)
        await asyncio.to_thread(wait_for, lambda: "update not delivered" in stage.last_line(), "the client to give up")

    monkeypatch.setitem(suite.CHECKS, "quits", suite.Check(quits, ""))
    assert "1 of 1" in run(program, tmp_path, only="quits")


def test_it_declines_while_metered_or_busy(program: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    metered, busy, loaded = tmp_path / "metered", tmp_path / "busy", tmp_path / "umbel-client"
    sources = [*program.parent.glob("*.o"), Path(__file__).with_name("c") / "load.c"]
    subprocess.run(["cc", *SANITIZERS, "-o", loaded, *sources, "-lcurl", "-lcrypto", "-lm"], check=True)
    monkeypatch.setenv("BUSY_FILE", str(busy))

    async def declines(stage: Scenario) -> None:
        session = await stage.join()
        for round, file, why in ((1, metered, "the connection is metered"), (2, busy, "busy")):
            file.touch()
            stage.give(session, round)
            declined = (await stage.message(session, "decline")).decline
            assert declined == pb.Decline(round=round, attempt=1, phase=pb.TRAIN, reason=pb.DECLINE_NOT_ELIGIBLE)
            assert stage.last_line() == f"round {round}: declined: {why}"
            file.unlink()
            await stage.message(session, "declare")
        assert not stage.server.fetches
        await stage.round(session, 3)

    monkeypatch.setitem(suite.CHECKS, "declines", suite.Check(declines, ""))
    assert "1 of 1" in run(loaded, tmp_path, "--metered", metered, "--busy", "1.5", only="declines")
