"""What a study needs of a simulation: the local models, the kept model, and a word about metrics that are missing."""

from pathlib import Path

import pytest
from commands import umbel as command
from safetensors.numpy import load_file

import umbel

CLIENT = """
import numpy as np
import umbel

MEANS = {"north": 2.0, "south": 4.0, "west": 12.0}

class Mean(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}
    def num_examples(self, ctx):
        return 20
    def fit(self, parameters, ctx):
        return umbel.Update({"w": (parameters["w"] + MEANS[ctx.silo]) / 2})
    def evaluate(self, parameters, ctx):
        rare = {"rare": 1.0} if ctx.silo == "west" else {}
        return umbel.Evaluation(20, {"loss": abs(parameters["w"].item() - 3), **rare})

app = Mean()
"""


def job(folder: Path, **spec: object) -> Path:
    (folder / "halfway.py").write_text(CLIENT)
    given: dict[str, object] = {"rounds": 3, "silos": ["north", "south", "west"], **spec}
    (folder / "job.yaml").write_text(umbel.Job("halfway:app", **given).yaml())  # type: ignore[arg-type]
    return folder / "job.yaml"


def test_a_comparison_keeps_the_local_models_and_shows_the_kept_one(tmp_path: Path) -> None:
    """The federated model goes through 3, 4.5 and 5.25."""
    manifest = job(tmp_path, model={"keep": {"metric": "loss"}})
    titles, row = command("compare", manifest, "--baselines", "local", "-o", tmp_path / "out", "--quiet").split("\n")[
        :2
    ]
    assert titles.split()[:6] == ["job", "loss", "kept", "loss", "kept", "round"]
    assert [float(cell) for cell in row.split()[1:4]] == [2.25, 0, 1]
    files = (tmp_path / "out/job-local").rglob("*.safetensors")
    assert {(file.parts[-3], file.stem == "model"): load_file(file)["w"].item() for file in files} == {
        **{("north", True): 1.75, ("south", True): 3.5, ("west", True): 10.5},
        **{("north", False): 1, ("south", False): 2, ("west", False): 6},
    }


def test_a_comparison_shows_each_model_at_each_site(tmp_path: Path) -> None:
    """The loss is the distance from the site's mean. The last models are 5.25, and 1.75, 3.5 and 10.5 alone."""
    manifest = job(tmp_path)
    (tmp_path / "halfway.py").write_text(CLIENT.replace("item() - 3", "item() - MEANS[ctx.silo]"))
    said = command("compare", manifest, "--baselines", "local", "-o", tmp_path / "out", "--quiet")
    titles, *rows = (line.split() for line in said.split("\n\n")[1].splitlines()[:5])
    assert titles == ["model", "metric", "north", "south", "west", "mean"]
    models = {"job": 5.25, "job-local north": 1.75, "job-local south": 3.5, "job-local west": 10.5}
    for row, (name, weight) in zip(rows, models.items(), strict=True):
        right = [abs(weight - mean) for mean in (2, 4, 12)]
        assert " ".join(row[:-4]) == f"{name} loss"
        assert list(map(float, row[-4:])) == pytest.approx([*right, sum(right) / 3], rel=0.01)
    assert "job-local west" in (tmp_path / "out/comparison.html").read_text()
    assert "no values from individual silos" not in (tmp_path / "out/comparison.html").read_text()


def test_a_withheld_metric_is_explained(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    run = umbel.simulate(job(tmp_path, metrics=[{"name": "rare", "mean": True}]), out=tmp_path / "run")
    assert "".join(capsys.readouterr()).count("not shown unless at least 3 silos") == 1
    assert "Some metrics are withheld" in (run.path / "report.html").read_text()
