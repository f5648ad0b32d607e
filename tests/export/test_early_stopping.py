"""A closing round that goes back to an earlier model gives the record and the card that model's metrics."""

import contextlib
import io
import json
from pathlib import Path
from typing import Any

import commands
import pytest
from safetensors.numpy import load_file

from umbel.cli.main import run

from .exported import metric_on_card, write_job

pytestmark = pytest.mark.process

DISAGREEING = [{"name": "north", "dataset": "d"}, {"name": "south", "dataset": "d", "config": {"best": 0}}]
EARLY_STOPPING = """
import os, pathlib, sys
import numpy as np
from umbel import script

model = {"w": np.zeros(1)}
seen = []
for epoch in script.rounds(range(4), model, examples=10, keep=[seen], closing=True):
    if epoch == 3 and "--crash-once" in sys.argv and not os.path.exists(sys.argv[-1]):
        pathlib.Path(sys.argv[-1]).touch()
        os._exit(1)
    model["w"] += 1.1
    script.exchange()
    script.report(10, loss=1 + 9 * (model["w"].item() - 2.2) ** 2)
    seen.append(model["w"].copy())
model["w"][...] = CHOSEN
script.exchange()
"""


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def stop_early(chosen: str, command: str = "simulate", **spec: Any) -> tuple[str, dict[str, Any]]:
    """Returns what the command has said, and the record. The loss is 1 in round 2, and 44.56 in round 4."""
    write_job(Path("job"), EARLY_STOPPING.replace("CHOSEN", chosen), rounds=9, **spec)
    with contextlib.redirect_stdout(io.StringIO()) as said, contextlib.redirect_stderr(said):
        assert run([command, "job", "--out", "run"]) == 0, said.getvalue()
    return said.getvalue(), json.loads(Path("run/model.record.json").read_text())


@pytest.mark.parametrize("command", ["simulate", "run"])
def test_restored_weights_have_the_metrics_of_their_round(command: str) -> None:
    said, record = stop_early("seen[1]", command)
    assert "5 rounds, with the model of round 2, loss 1\n" in said
    assert "the last loss" not in said
    assert (record["round"], record["restoredRound"]) == (5, 2)
    assert record["metrics"]["evaluate"] == {"loss": pytest.approx(1)}
    assert "<dt>loss, model of round 2</dt><dd>1</dd>" in Path("run/report.html").read_text("utf-8")
    commands.umbel("export", "run", "-o", "served")
    assert load_file("served/model.safetensors")["w"].item() == pytest.approx(2.2)
    assert metric_on_card(Path("served"), "loss") == pytest.approx(1)
    assert "the model after round 2 of" in Path("served/README.md").read_text()
    for copy in Path("run").glob("silos/*/state/model.record.json"):
        assert json.loads(copy.read_text())["restoredRound"] == 2


def test_automatic_compression_over_grpc_changes_no_weights() -> None:
    _, record = stop_early("seen[1]", "run", compression={"updates": "Auto"})
    assert (record["restoredRound"], record["metrics"]["evaluate"]) == (2, {"loss": pytest.approx(1)})


def test_a_restarted_script_still_names_the_round(tmp_path: Path) -> None:
    _, record = stop_early("seen[1]", "run", args=["--crash-once", str(tmp_path / "crashed")])
    assert (tmp_path / "crashed").exists()
    assert (record["restoredRound"], record["metrics"]["evaluate"]) == (2, {"loss": pytest.approx(1)})


@pytest.mark.parametrize(
    ("chosen", "spec"),
    [
        ("(seen[0] + seen[1]) / 2", {}),
        ("seen[0]", {"compression": {"updates": "BFloat16"}}),
        ("seen[int(sys.argv[1])]", {"args": ["{best}"], "config": {"best": 1}, "silos": DISAGREEING}),
    ],
    ids=["average", "rounded", "silos disagree"],
)
def test_other_closing_weights_borrow_no_metrics(chosen: str, spec: dict[str, Any]) -> None:
    said, record = stop_early(chosen, **spec)
    assert "the last loss" not in said
    assert (record["round"], record["metrics"]["evaluate"], "restoredRound" in record) == (5, {}, False)


def test_closing_with_the_last_weights_is_still_warned_of_their_loss() -> None:
    said, record = stop_early("seen[3]")
    assert "the last loss, 44.6, is far above the lowest" in " ".join(said.split())
    assert record["metrics"]["evaluate"] == {"loss": pytest.approx(44.56)}
