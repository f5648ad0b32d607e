"""A whole job of a language model on two ranks, whose metrics come from the trainer, a callback, and nowhere."""

import json
import math
from pathlib import Path

import pytest
from commands import umbel

from .study import Study

pytestmark = [pytest.mark.frameworks, pytest.mark.process]


def test_each_token_counts_once_and_a_missing_metric_fails_the_job(tmp_path: Path) -> None:
    study = Study(tmp_path, [1])
    metrics = [{"name": "perplexity"}, {"name": "score@1", "mean": True}, {"name": "bleu"}]
    manifest = study.manifest("token_ranks.py", "{data}", metrics=metrics)
    said = umbel(
        "run", manifest, f"--data=silo-1={study.data['silo-1']}", "--ranks=2", "--out", tmp_path / "run", fails=True
    )
    assert "MetricNeverReported" in said
    assert "bleu" in (tmp_path / "run/silos/silo-1/client.log").read_text()
    history = next((tmp_path / "run").rglob("history.jsonl")).read_text().splitlines()
    last = [record for record in map(json.loads, history) if record["outcome"] == "Committed"][-1]
    loss = float((study.data["silo-1"] / "loss").read_text())
    expected = {"loss": loss, "perplexity": math.exp(loss), "score@1": math.exp(-loss)}
    assert last["evaluate"] == pytest.approx(expected, rel=1e-5)
    assert last["train"]["loss"] > 0
