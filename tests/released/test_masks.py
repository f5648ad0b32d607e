"""Secure aggregation with earlier releases. The masks of 0.2.0 have no carries, and 0.3.0 has no census."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from process import harness

from .masked_job import MEAN, SILOS, start
from .releases import taken_from

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return taken_from(Path("7df7c50"), "runtime", tmp_path_factory.mktemp("old"))


@pytest.fixture
def processes() -> Iterator[harness.Processes]:
    with harness.processes() as started:
        yield started


@pytest.mark.parametrize("older", ["server", "a"])
def test_silos_that_allow_it_work_with_an_old_party(older: str, processes, old: Path, tmp_path: Path) -> None:
    runtimes = dict.fromkeys(("server", *SILOS)) | {older: old}
    result = start(processes, tmp_path, runtimes, allowing="abc".replace(older, "")).result()
    assert result.models["b"]["w"].tolist() == [MEAN]
    assert result.history[0]["train"] == {"loss": -MEAN / 8}


@pytest.mark.parametrize("older", ["server", "a"])
def test_metrics_are_summed_with_a_party_that_knows_no_census(older: str, processes, tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    runtimes = dict.fromkeys(("server", *SILOS)) | {older: taken_from(Path("a2fa4c27"), "runtime", tmp_path / "old")}
    federation = start(processes, tmp_path, runtimes, allowing="")
    assert federation.result().history[0]["train"] == {"loss": -MEAN / 8}
    assert "Umbel 0.3 or older" in (tmp_path / "b.log").read_text()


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


@pytest.mark.parametrize("release", ["7df7c50", "8bcd2e04"])
def test_silos_accept_the_parameters_of_an_old_server_with_scaffold(release: str, processes, tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    (tmp_path / "stepping.py").write_text(STEPPING_CLIENT)
    runtimes = {"server": taken_from(Path(release), "runtime", tmp_path / "old"), **dict.fromkeys(SILOS)}
    training = {
        "app": {"client": "stepping:app", "config": {"buffer": False}},
        "strategy": {"name": "SCAFFOLD", "parameters": {"clientLearningRate": 0.5}},
        "rounds": {"total": 2},
        "evaluation": {"everyRounds": 0},
    }
    result = start(processes, tmp_path, runtimes, allowing="abc", **training).result()
    # The mean gradient is -(1 + 511 + 512), and the corrections cancel.
    assert result.models["b"]["w"].tolist() == [2 * 0.5 * 1024]


def test_an_old_client_is_refused_for_a_model_with_buffers(processes, old: Path, tmp_path: Path) -> None:
    start(processes, tmp_path, {"server": None, "a": old}, "", buffer=True).wait_for("a", "the model has buffers")


def test_a_new_client_refuses_an_old_server(processes, old: Path, tmp_path: Path) -> None:
    start(processes, tmp_path, {"server": old, "a": None}, "").wait_for("a", "--allow-old-encoding")
