"""Secure aggregation between today's release and 0.2.0, whose masks have no carries."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
import yaml
from process import harness

from .mixed import JOB, NAMESPACE, Federation
from .releases import taken_from

pytestmark = pytest.mark.process

SILOS = ("a", "b", "c")
CLIENT = """
import numpy as np
import umbel

class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1, np.float32)} | ({"mean": umbel.buffer(np.zeros(1))} if ctx.config["buffer"] else {})

    def num_examples(self, ctx):
        return {"a": 1, "b": 511, "c": 512}[ctx.silo]

    def fit(self, parameters, ctx):
        parameters["w"] += self.num_examples(ctx)
        return umbel.Update(parameters, metrics={"loss": -self.num_examples(ctx) / 8})

    def finished(self, parameters, ctx):
        (ctx.state_dir / "finished").write_text("")

app = App()
"""
MEAN = (1 + 511**2 + 512**2) / 1024


class Masked(Federation):
    """``allowing``: the silos that accept the old encoding."""

    allowing = ""

    def _start(self, name: str, *options: str | Path) -> None:
        terms = () if name == "server" else ("--privacy", self._clients / "job.yaml")
        super()._start(name, *options, *terms, *["--allow-old-encoding"] * (name in self.allowing))

    def wait_for(self, silo: str, text: str) -> None:
        harness.wait_for(lambda: text in (self._folder / f"{silo}.log").read_text(), f"{silo} to say: {text}")


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return taken_from(Path("7df7c50"), "runtime", tmp_path_factory.mktemp("old"))


@pytest.fixture
def processes() -> Iterator[harness.Processes]:
    with harness.processes() as started:
        yield started


def start(
    processes: harness.Processes, folder: Path, runtimes: Mapping[str, Path | None], allowing: str, buffer: bool = False
) -> Masked:
    spec = {
        "app": {"client": "client:app", "config": {"buffer": buffer}},
        "privacy": {"secureAggregation": "Everyone"},
        "rounds": {"total": 1},
        "evaluation": {"everyRounds": 0},
        "silos": [{"name": it, "dataset": it} for it in SILOS],
    }
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "spec": spec}
    (folder / "job.yaml").write_text(yaml.safe_dump(job | {"metadata": {"name": JOB, "namespace": NAMESPACE}}))
    (folder / "client.py").write_text(CLIENT)
    federation = Masked(processes, folder, folder, runtimes)
    federation.allowing = allowing
    federation.start()
    federation.join()
    return federation


@pytest.mark.parametrize("older", ["server", "a"])
def test_silos_that_allow_it_work_with_an_old_party(older: str, processes, old: Path, tmp_path: Path) -> None:
    runtimes = dict.fromkeys(("server", *SILOS)) | {older: old}
    result = start(processes, tmp_path, runtimes, allowing="abc".replace(older, "")).result()
    assert result.models["b"]["w"].tolist() == [MEAN]
    assert result.history[0]["train"] == {"loss": -MEAN / 8}


def test_an_old_client_is_refused_for_a_model_with_buffers(processes, old: Path, tmp_path: Path) -> None:
    start(processes, tmp_path, {"server": None, "a": old}, "", buffer=True).wait_for("a", "the model has buffers")


def test_a_new_client_refuses_an_old_server(processes, old: Path, tmp_path: Path) -> None:
    start(processes, tmp_path, {"server": old, "a": None}, "").wait_for("a", "--allow-old-encoding")
