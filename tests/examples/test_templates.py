"""Each template of `umbel new` learns as it is."""

import csv
import json
from pathlib import Path

import pytest
from commands import umbel
from templates import alone, simulate

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]


def learns(job: Path) -> None:
    simulate(job, "--rounds", 2, "--out", job / "run")
    (history,) = (job / "run").rglob("history.jsonl")
    first, last = (json.loads(line)["evaluate"] for line in history.read_text().splitlines())
    assert last["loss"] < first["loss"]
    assert last["accuracy"] > 0.8


def test_the_client_for_sklearn_learns(tmp_path: Path) -> None:
    assert "requirements.txt" in umbel("new", tmp_path / "mine", "--template", "sklearn")
    learns(tmp_path / "mine")


@pytest.mark.parametrize(
    ("template", "saved"),
    [
        pytest.param("torch", "model.pt", marks=pytest.mark.essential),
        ("transformers", "checkpoints/*/model.safetensors"),
        ("lightning", "checkpoints/*.ckpt"),
    ],
)
def test_a_script_trains_alone_and_in_a_job(template: str, saved: str, tmp_path: Path) -> None:
    job = tmp_path / "mine"
    assert "requirements.txt" in umbel("new", job, "--template", template)
    rows = list(csv.reader((own := job / "data/examples-2.csv").read_text().splitlines()))
    own.write_text("\n".join(",".join(reversed(row)) for row in rows))  # the columns are found by their names
    alone(job, "--epochs", 1)
    assert list(job.glob(saved))
    learns(job)
