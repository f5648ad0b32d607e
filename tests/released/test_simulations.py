"""A simulation that was stopped under an earlier release goes on under today's.

Each archive has a job, its run as it was stopped midway, and what its release made of it without the
interruption. Those in `simulations` are named after the format of their checkpoint. A new format adds its own.
"""

import json
import signal
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from umbel.cli import main
from umbel.simulation.snapshot import FORMAT

from .releases import HERE, evaluations, files, unpacked

SAMPLES = sorted(HERE.glob("simulations/*.tar.gz"))
COUNTS = ("round", "attempt", "outcome", "started", "invited", "full", "lost", "best")


@pytest.fixture(autouse=True)
def signals() -> Iterator[None]:
    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGHUP)}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


def resume_and_compare(file: Path, folder: Path) -> None:
    run = unpacked(file, folder)
    assert main.run(["simulate", "--resume", str(run)]) == 0
    for name in ("model.safetensors", "best.safetensors"):
        found, expected = load_file(run / name), load_file(folder / "expected" / name)
        assert found.keys() == expected.keys()
        for tensor, array in expected.items():
            np.testing.assert_allclose(found[tensor], array, rtol=1e-6, err_msg=tensor)
    if (history := folder / "expected/history.jsonl").exists():  # the archives with torch have only the models
        assert counts(run / "server/state/history.jsonl") == counts(history)
    assert not (run / "server/state/simulation").exists()


def counts(history: Path) -> list[list[object]]:
    return [[record[key] for key in COUNTS] for record in map(json.loads, history.read_text().splitlines())]


@files("stopped-simulation.tar.gz")
def test_with_a_pickle_the_rounds_are_repeated(file: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    resume_and_compare(file, tmp_path)
    said = " ".join("".join(capsys.readouterr()).split())
    assert "repeats its rounds from round 1, because its checkpoint is from a release before 0.4.0" in said


@pytest.mark.parametrize("file", SAMPLES, ids=lambda file: file.name)
def test_a_checkpoint_goes_on(file: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    resume_and_compare(file, tmp_path)
    assert "repeats" not in "".join(capsys.readouterr())


@files("stopped-simulation-torch.tar.gz")
def test_a_checkpoint_with_an_optimizer_goes_on(file: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    resume_and_compare(file, tmp_path)
    assert "repeats" not in "".join(capsys.readouterr())


@files("stopped-simulation-plain-metric.tar.gz")
def test_a_simulation_keeps_its_defaults_and_its_plain_metric(file: Path, tmp_path: Path) -> None:
    resume_and_compare(file, tmp_path)
    run, expected = tmp_path / "run", tmp_path / "expected"
    np.testing.assert_equal(load_file(run / "model.safetensors"), load_file(expected / "model.safetensors"))
    assert evaluations(run / "server/state/history.jsonl") == evaluations(expected / "history.jsonl")


def test_every_format_has_a_sample() -> None:
    assert {int(file.name.split("-")[1]) for file in SAMPLES} == set(range(1, FORMAT + 1))
