"""A local run waits for a silo that is still starting, but not for one that has died of it."""

from pathlib import Path

import pytest

import umbel

pytestmark = pytest.mark.process

CLIENT = """
import time
from pathlib import Path

import numpy as np
import umbel


def connected():
    return any("examples declared" in log.read_text() for log in Path(__file__).parent.glob("run/silos/*/client.log"))


class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1, np.float32)}

    def num_examples(self, ctx):
        if ctx.silo == "dead":
            return 10**10  # more than limits.maxExamples, so it is refused for good
        while ctx.silo == "slow" and not connected():
            time.sleep(0.1)
        return 100

    def fit(self, parameters, ctx):
        return umbel.Update(parameters)


app = App()
"""


def test_the_first_round_invites_a_silo_that_comes_after_it_could_have_opened(tmp_path: Path) -> None:
    job = umbel.Job(
        "starting_client:app",
        silos=["quick", "slow", "dead"],
        rounds={"total": 1, "updates": 1, "overSelection": 3},
        privacy={"minCohort": 1, "allowSmallCohort": True},
        evaluation={"everyRounds": 0},
        preflight=False,
    )
    (tmp_path / "starting_client.py").write_text(CLIENT)
    (tmp_path / "job.yaml").write_text(job.yaml())
    run = umbel.run(tmp_path / "job.yaml", out=tmp_path / "run", quiet=True)
    assert (run.outcome, run.history[0]["invited"]) == ("Complete", 2)
