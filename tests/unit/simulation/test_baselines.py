"""The same model trained on all data in one place, and by every client alone."""

from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from umbel.errors import CliError
from umbel.job import JobError, Model, Strategy
from umbel.runner.simulated.compare_jobs import read_baselines
from umbel.simulation.executors.machines import Machines
from umbel.simulation.settings import baseline_of, prepare

from .histories import history
from .stage import example, run

POINTS = [1.0, 4.0, 6.0, 9.0]
MEAN = """
import numpy as np
import umbel

POINTS = np.array([1.0, 4.0, 6.0, 9.0])

def points(ctx):
    client, of = map(int, ctx.dataset.name.split("-of-"))
    return np.array_split(POINTS, of)[client - 1]

class Mean(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}
    def num_examples(self, ctx):
        return 10
    def fit(self, parameters, ctx):
        for point in ctx.steps(points(ctx)):
            parameters["w"] += 0.5 * (point - parameters["w"])
        return umbel.Update(parameters)
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(10, {"loss": float(np.abs(points(ctx) - parameters["w"]).mean())})

app = Mean()
"""
GIVEN = {"population": 4, "cohort": 4, "dataset": "{client}-of-{population}", "central": "1-of-1"}


@pytest.mark.parametrize("workers", [1, 2])
def test_the_central_baseline_trains_on_all_data(tmp_path: Path, workers: int) -> None:
    w = 0.0
    for point in POINTS * 3:
        w += 0.5 * (point - w)
    plan = baseline_of(prepare(example(), {}, GIVEN), "central")
    made, ended = run(tmp_path, plan, MEAN, machines=Machines(workers))
    assert (ended.outcome, ended.rounds) == ("Complete", 3)
    np.testing.assert_allclose(load_file(made.model)["w"], w)
    assert history(made)[-1]["evaluate"]["loss"] == pytest.approx(np.abs(np.array(POINTS) - w).mean())


def test_the_local_baseline_trains_each_client_alone(tmp_path: Path) -> None:
    plan = baseline_of(prepare(example(), {}, GIVEN), "local")
    made, _ = run(tmp_path, plan, MEAN)
    records = history(made)
    assert records[-1]["evaluate"]["loss"] == pytest.approx(np.mean(POINTS) / 2**3)
    assert [(record["invited"], record["full"], record["bytesUp"]) for record in records] == [(4, 4, 0)] * 3


def test_settings_that_a_baseline_cannot_use_are_refused() -> None:
    plan = prepare(example(), {}, {**GIVEN, "central": None})
    with pytest.raises(JobError, match=r"simulation\.yaml: central: is required for the baseline central"):
        baseline_of(plan, "central")
    plan = prepare(example(model=Model(localParameters=("w",))), {}, GIVEN)
    with pytest.raises(JobError, match=r"spec\.model\.localParameters: a baseline trains the whole model"):
        baseline_of(plan, "local")
    assert read_baselines("local, central,local") == ["local", "central"]
    with pytest.raises(CliError, match="--baselines: unknown baseline 'centre'; did you mean central"):
        read_baselines("centre")


@pytest.mark.parametrize(("baseline", "loss"), [("central", 2.5), ("local", 5 / 2**3)])
def test_gradients_are_steps_and_not_weights(tmp_path: Path, baseline: str, loss: float) -> None:
    """Each of the three steps halves the distance to the mean of the points."""
    loop = MEAN[MEAN.index("for point in") : MEAN.index("    def evaluate")]
    client = MEAN.replace(loop, 'return umbel.Update.from_gradients({"w": parameters["w"] - points(ctx).mean()})\n')
    job = example(strategy=Strategy(parameters={"serverLearningRate": 0.5}))
    made, _ = run(tmp_path, baseline_of(prepare(job, {}, GIVEN), baseline), client)
    assert history(made)[-1]["evaluate"]["loss"] == pytest.approx(loss)
    if baseline == "central":
        np.testing.assert_allclose(load_file(made.model)["w"], 5 - 5 / 2**3)
