"""Each remedy of ConstantReplaced leads to a job that is Complete."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

import umbel

from .study import Study, result

pytestmark = pytest.mark.process

# Its step is half the way to the mean of the centered rows.
SCRIPT = """
import sys
import numpy as np
from umbel import script

rows = np.loadtxt(sys.argv[1] + "/rows.csv", delimiter=",", skiprows=1)
np.random.shuffle(rows)
model = {"w": np.ones(4), "center": CENTER}
for epoch in script.rounds(range(3), model, examples=len(rows)):
    model["w"] += 0.5 * ((rows - model["center"]).mean(axis=0) - model["w"])
    script.exchange()
    script.report(len(rows), loss=0.0)
np.savez("result.npz", **model)
"""


@pytest.fixture
def study(tmp_path: Path) -> Study:
    study = Study(tmp_path, [1, 2, 3])
    for folder in (*study.data.values(), study.folder / "sample"):
        np.savetxt(folder / "rows.csv", np.load(folder / "rows.npy"), delimiter=",", header="a,b,c,d", comments="")
        (folder / "rows.npy").unlink()
    return study


def run_with(study: Study, center: str, **spec: Any) -> umbel.Run:
    (study.folder / "train.py").write_text(SCRIPT.replace("CENTER", center))
    return study.run("train.py", "{data}", preflight=True, **spec)


def test_each_silo_can_keep_its_own_mean(study: Study) -> None:
    assert run_with(study, "rows.mean(axis=0)").code == "ConstantReplaced"
    run = run_with(study, "rows.mean(axis=0)", model={"localParameters": ["center"]})
    assert (run.outcome, run.warnings) == ("Complete", [])
    assert run.model["w"] == pytest.approx(np.full(4, 0.5**3))
    for silo, rows in zip(study.data, study.rows, strict=True):
        assert result(run.path / "silos" / silo)["center"] == pytest.approx(rows.mean(axis=0))


def test_a_preparation_gives_the_pooled_mean(study: Study) -> None:
    center = "np.array(script.data().prepared['means'])"
    run = run_with(study, center, data={"features": list("abcd")}, prepare={"scaling": True})
    assert (run.outcome, run.warnings) == ("Complete", [])
    pooled = np.concatenate(study.rows).mean(axis=0)
    assert run.model["center"] == pytest.approx(pooled, abs=0.01)  # a preparation's results are rounded
    assert run.model["w"] == pytest.approx(0.5**3 + (1 - 0.5**3) * (pooled - run.model["center"]))


def test_a_seed_gives_all_silos_the_same_draw(study: Study) -> None:
    run = run_with(study, "np.random.default_rng(7).normal(size=4)")
    assert (run.outcome, run.warnings) == ("Complete", [])
    expected = np.concatenate(study.rows).mean(axis=0) - np.random.default_rng(7).normal(size=4)
    assert run.model["w"] == pytest.approx(0.5**3 + (1 - 0.5**3) * expected)
