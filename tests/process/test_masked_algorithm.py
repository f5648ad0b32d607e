"""Under secure aggregation, a silo gets the bound of a custom algorithm's vectors from its own copy of that class."""

from pathlib import Path

import pytest

import umbel

pytestmark = pytest.mark.process

CODE = """
import numpy as np
import umbel

class Tripled(umbel.Algorithm):
    replies = ("tripled",)

    def train(self, silo):
        return {"tripled": 3 * silo.fit().change}

    def aggregate(self, total):
        return total.replies["tripled"]

    def reply_bound(self, max_abs):
        return 3 * max_abs

class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1, np.float32)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        return umbel.Update({"w": parameters["w"] + 2})

app = App()
"""


def test_a_custom_bound_is_accepted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("tripled.py").write_text(CODE)
    settings = {"strategy": "tripled:Tripled", "privacy": {"secureAggregation": "Everyone"}, "limits": {"maxAbs": 4}}
    job = umbel.Job("tripled:app", rounds=1, silos=["a", "b", "c"], evaluation={"everyRounds": 0}, **settings)
    assert umbel.run(job, quiet=True).model["w"].tolist() == [6.0]
