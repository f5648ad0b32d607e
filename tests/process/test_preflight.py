"""Whole runs with the default preflight: a failure ends the job before round 1, and a success changes nothing."""

import json
from pathlib import Path

import commands
import pytest
from safetensors.numpy import load_file

import umbel

pytestmark = pytest.mark.process

# Its result depends on everything that a trial could leave behind.
CLIENT = """\
import os, numpy as np, umbel

calls, draws = [], np.random.default_rng(1)

class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(5), "own": np.zeros(1)}

    def num_examples(self, ctx):
        return 100

    def fit(self, parameters, ctx):
        if ctx.silo == ctx.config["broken"]:
            open("patient-4711")
        calls.append(sum(1 for _ in ctx.steps(range(40))))
        with open(ctx.config["trace"], "a") as file:
            print(calls[-1], file=file)
        files = [f"checkpoint-{ctx.rank}", ctx.state_dir / f"cache-{ctx.rank}"]
        parameters["own"] += 1
        parameters["w"] += [len(calls), draws.random(), *map(os.path.exists, files), parameters["own"][0]]
        for name in files:
            open(name, "w").close()
        return umbel.Update(parameters)

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(20, {"loss": 1 / (ctx.silo != ctx.config["no test data"])})

app = App()
"""


def job(folder: Path, config: dict[str, str], silos: int = 3, **spec: object) -> Path:
    (code := folder / "code").mkdir()
    (code / "client.py").write_text(CLIENT)
    config = {"trace": str(folder / "trace"), "broken": "", "no test data": "", **config}
    spec |= {
        "app": {"client": "client:app", "config": config},
        "seed": 0,
        "model": {"localParameters": ["own"]},
        "silos": [{"name": f"silo-{n}", "dataset": "d"} for n in range(1, silos + 1)],
        "rounds": {"total": 1, "quorum": 3},
    }
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    (code / "job.yaml").write_text(json.dumps(manifest))
    return code / "job.yaml"


def test_a_trial_with_ranks_and_masks_leaves_nothing_behind(tmp_path: Path) -> None:
    manifest = job(tmp_path, {}, privacy={"secureAggregation": "Everyone"})
    commands.umbel("run", manifest, "--out", tmp_path / "run", "--ranks", "2")
    model = load_file(tmp_path / "run/model.safetensors")
    assert (tmp_path / "trace").read_text().split() == ["16"] * 6 + ["40"] * 6
    assert model["w"].tolist() == pytest.approx([1, 0.5118216247, 0, 0, 1])  # NumPy's first draw for the seed 1
    assert not list(tmp_path.rglob("umbel-preflight"))
    own, _pooled = map(json.loads, (tmp_path / "run/silos/silo-1/state/own-metrics.jsonl").read_text().splitlines())
    assert (own["round"], own["examples"], own["metrics"]) == (1, 20, {"loss": 1})


@pytest.mark.parametrize("silos", [3, 5], ids=["below the quorum", "with a quorum left"])
def test_the_job_fails_before_round_1_and_names_every_failure(silos: int, tmp_path: Path) -> None:
    manifest = job(tmp_path, {"broken": "silo-1", "no test data": "silo-2"}, silos)
    run = umbel.run(manifest, out=tmp_path / "run", quiet=True)
    assert run.outcome == "Failed"
    assert run.reason.startswith(f"PreflightFailed: the job's code cannot run in 2 of {silos} silos (Code)")
    stored = (tmp_path / "run/server/state/silos.json").read_text()
    assert [row.get("exception") for row in json.loads(stored)["silos"]][:3] == [
        "FileNotFoundError in client.py, line 14",
        "ZeroDivisionError in client.py, line 26",
        None,
    ]
    assert "4711" not in stored
    assert not run.history
