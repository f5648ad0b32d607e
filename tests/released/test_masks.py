"""Secure aggregation with 0.2.0, whose masks have no carries, or 0.3.0, which has no census."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
import yaml
from analyses import penguins
from process import harness

from .mixed import JOB, NAMESPACE, Federation, read_status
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
        if (table := self._folder / f"{name}.csv").exists():
            terms = (*terms, "--data", table)
        super()._start(name, *options, *terms, *["--allow-old-encoding"] * (name in self.allowing))

    def status(self) -> dict:
        return read_status(self._endpoints()["admin"], self._observer)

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
    processes: harness.Processes,
    folder: Path,
    runtimes: Mapping[str, Path | None],
    allowing: str,
    buffer: bool = False,
    **program,
) -> Masked:
    training = {
        "app": {"client": "client:app", "config": {"buffer": buffer}},
        "rounds": {"total": 1},
        "evaluation": {"everyRounds": 0},
    }
    spec = {"privacy": {"secureAggregation": "Everyone"}, "silos": [{"name": it, "dataset": it} for it in SILOS]}
    spec |= program or training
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


@pytest.mark.parametrize("older", ["server", "a"])
def test_metrics_are_summed_with_a_party_that_knows_no_census(older: str, processes, tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    runtimes = dict.fromkeys(("server", *SILOS)) | {older: taken_from(Path("a2fa4c27"), "runtime", tmp_path / "old")}
    federation = start(processes, tmp_path, runtimes, allowing="")
    assert federation.result().history[0]["train"] == {"loss": -MEAN / 8}
    assert "Umbel 0.3 or older" in (tmp_path / "b.log").read_text()


def test_an_old_client_is_refused_for_a_model_with_buffers(processes, old: Path, tmp_path: Path) -> None:
    start(processes, tmp_path, {"server": None, "a": old}, "", buffer=True).wait_for("a", "the model has buffers")


def test_a_new_client_refuses_an_old_server(processes, old: Path, tmp_path: Path) -> None:
    start(processes, tmp_path, {"server": old, "a": None}, "").wait_for("a", "--allow-old-encoding")


def test_an_analysis_with_an_old_silo_and_a_step_that_fails(processes, old: Path, tmp_path: Path) -> None:
    for name, (_, rows) in zip(SILOS, penguins().groupby("year"), strict=True):
        rows.to_csv(tmp_path / f"{name}.csv", index=False)
    steps = [{"glm": {"formula": "mass ~ 1", "family": family}} for family in ("Binomial", "Gaussian")]
    program = {"app": {"client": "umbel.analytics:app", "program": "umbel.analytics:program"}}
    program["analysis"] = {"columns": {"mass": {"from": "body_mass_g"}}, "steps": steps}
    federation = start(processes, tmp_path, dict.fromkeys(("server", *SILOS)) | {"a": old}, "bc", **program)
    federation.wait_for("a", "the job has ended: Complete")
    assert federation.status()["message"].startswith("1 of 2 steps failed (step 1)")
    failed, model = json.loads(next((tmp_path / "server").rglob("result.json")).read_text())["steps"]
    assert "InvalidResponse" in failed["failed"]
    assert model["unchecked"]
    assert model["coefficients"][0]["estimate"] == pytest.approx(penguins().body_mass_g.mean())
