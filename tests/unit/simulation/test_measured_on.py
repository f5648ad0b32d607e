"""A released number says which silos it was measured on, and is that of the model in the file."""

from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from umbel.job import Evaluation, Model, Strategy
from umbel.manifest.fields.job import Compression
from umbel.runner.progress import measured

from .histories import history
from .stage import Notes, example, plan, run
from .stateful_client import ALL, client

KEEP = {"model": Model(keep={"metric": "loss"}), "evaluation": Evaluation(everyRounds=1)}


def test_an_evaluation_without_the_hardest_client_is_marked_and_is_not_the_best(tmp_path: Path) -> None:
    loss = "{1: 120.0, 2: 60.0}[ctx.round] if ctx.silo == 'client-1' else 0.0"  # it raises in round 3
    made, ended = run(tmp_path, plan(example(**KEEP), **ALL), client("step = 1", loss=loss))
    assert history(made)[-1]["evaluation"] == {"silos": 11, "missing": 1, "examples": 110}
    assert measured(3, ended.recent).endswith("evaluated by 11 of 12 silos")
    assert (ended.best, load_file(made.best)["w"].item()) == ("round 2, loss 5", 2)


@pytest.mark.parametrize("keeps", [False, True])
def test_the_metrics_of_a_file_are_not_those_of_its_int8_form(tmp_path: Path, keeps: bool) -> None:
    code = client("step = np.r_[0, np.full(299, 0.1)]", loss="np.mean((parameters['w'][1:] - 0.2) ** 2)")
    code = code.replace("np.zeros(1, np.float32)", "np.float32([200] + [0] * 299)")  # int8 has steps of 1.6 then
    job = example(compression=Compression(model="Int8"), **(KEEP if keeps else {}))
    made, _ = run(tmp_path, plan(job, **ALL), code)
    rounds = history(made)
    assert rounds[2]["evaluate"]["loss"] == pytest.approx(0.01, rel=1e-4)
    assert rounds[0]["bytesDown"] == 12 * (304 + 1200 * keeps)
    if keeps:
        assert rounds[1]["evaluate"]["loss"] == pytest.approx(0, abs=1e-10)
        np.testing.assert_allclose(load_file(made.best)["w"][1:], 0.2, rtol=1e-5)


def test_a_trimmed_mean_that_trims_nothing_of_the_cohort_gives_a_notice(tmp_path: Path) -> None:
    notes = Notes()
    job = example(strategy=Strategy(name="TrimmedMean", parameters={"trim": 0.1}))
    run(tmp_path, plan(job, cohort=6), client("step = 1"), notes)
    assert any("0.1 of 6 updates trims nothing" in note for note in notes.notes)


def test_the_default_of_trim_follows_the_cohort() -> None:
    job = example(strategy=Strategy(name="TrimmedMean"))
    assert [plan(job, cohort=size).job.spec.strategy.parameters["trim"] for size in (6, 20)] == [0.25, 0.1]
