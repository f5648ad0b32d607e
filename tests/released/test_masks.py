"""Secure aggregation between the parties of a supported release and today's."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from process import harness

from .masked_job import MEAN, SILOS, start
from .releases import each, taken_from

pytestmark = pytest.mark.process


@pytest.fixture
def processes() -> Iterator[harness.Processes]:
    with harness.processes() as started:
        yield started


@each()
@pytest.mark.parametrize("older", ["server", "a"])
def test_updates_buffers_and_metrics_are_summed(release: Path, older: str, processes, tmp_path: Path) -> None:
    runtimes = dict.fromkeys(("server", *SILOS)) | {older: taken_from(release, "runtime", tmp_path)}
    federation = start(processes, tmp_path, runtimes, buffer=True)
    for silo in SILOS:
        harness.wait_for((tmp_path / silo / "finished").exists, f"the end of {silo}")
    federation.restart_ended_silo("a")
    federation.wait_for("a", "the final model belongs to this job")
    result = federation.result()
    assert result.models["b"]["w"].tolist() == [MEAN]
    assert result.history[0]["train"] == {"loss": pytest.approx(-MEAN / 8, rel=1e-3)}


STEPPING_CLIENT = """
import client, umbel

class App(client.App):
    def fit(self, parameters, ctx):
        term = umbel.Proximal(parameters, ctx)
        for _ in ctx.steps(range(1)):
            parameters["w"] -= 0.5 * (term.gradient("w", parameters["w"]) - 3 * self.num_examples(ctx))
        return umbel.Update(parameters)

app = App()
"""


@each()
def test_silos_accept_the_parameters_of_an_old_server_with_scaffold(release: Path, processes, tmp_path: Path) -> None:
    (tmp_path / "stepping.py").write_text(STEPPING_CLIENT)
    runtimes = {"server": taken_from(release, "runtime", tmp_path), **dict.fromkeys(SILOS)}
    training = {
        "app": {"client": "stepping:app", "config": {"buffer": False}},
        "strategy": {"name": "SCAFFOLD", "parameters": {"clientLearningRate": 0.5}},
        "rounds": {"total": 2},
    }
    result = start(processes, tmp_path, runtimes, **training).result()
    # The mean gradient is -(1 + 511 + 512), and the corrections cancel.
    assert result.models["b"]["w"].tolist() == [2 * 0.5 * 1024]
