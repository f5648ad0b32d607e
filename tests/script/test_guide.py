"""The script and the manifest of the guide, as a reader would copy them."""

from __future__ import annotations

import contextlib
import json
import re
from pathlib import Path

import numpy as np
import pytest
import torch
import yaml
from commands import umbel
from safetensors.numpy import load_file
from sklearn.metrics import roc_auc_score

pytestmark = pytest.mark.frameworks

PAGE = Path(__file__).parents[2] / "docs/train/scripts.md"


@pytest.mark.essential
def test_the_guide_runs(tmp_path: Path) -> None:
    blocks = dict(reversed(re.findall(r"```(\w+)\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)))  # the first ones
    (tmp_path / "train.py").write_text(blocks["python"])
    (tmp_path / "job.yaml").write_text(blocks["yaml"])
    np.savetxt(tmp_path / "sample.csv", np.zeros((4, 5)), delimiter=",")
    for seed, name in enumerate(("north", "south", "west")):
        x = np.random.default_rng(seed).normal(size=(80, 5))
        np.savetxt(tmp_path / f"{name}.csv", np.column_stack([x[:, :4], x[:, 0] + x[:, 4] > 0]), delimiter=",")
    with contextlib.chdir(tmp_path):
        assert "Complete: " in umbel(*blocks["console"].split()[2:], "--out", "run")
    model = load_file(tmp_path / "run/model.safetensors")
    own = torch.load(tmp_path / "run/silos/west/state/umbel-work/model.pt")
    assert {name: array.tolist() for name, array in model.items()} == {name: own[name].tolist() for name in own}


@pytest.mark.parametrize("decider", ["script", "server"])
def test_the_guide_on_early_stopping_keeps_the_best_model(tmp_path: Path, decider: str) -> None:
    page = PAGE.with_name("early-stopping.md").read_text("utf-8")
    code = re.findall(r"```python\n(.*?)```", page, re.DOTALL)[0]
    job, by_server = map(yaml.safe_load, re.findall(r"```yaml\n(.*?)```", page, re.DOTALL))
    if decider == "server":
        job["spec"] |= by_server["spec"]
        code = code.partition("    if auc > best")[0]
    (tmp_path / "train.py").write_text(code)
    (tmp_path / "job.yaml").write_text(json.dumps(job))
    np.savetxt(tmp_path / "sample.csv", np.zeros((4, 5)), delimiter=",")
    rows = np.random.default_rng(0).normal(size=(3, 120, 5))
    rows[..., 4] = rows[..., 0] + rows[..., 4] > 0
    names = ("north", "south", "west")
    for name, of_silo in zip(names, rows, strict=True):
        np.savetxt(tmp_path / f"{name}.csv", of_silo, delimiter=",")
    with contextlib.chdir(tmp_path):
        umbel("simulate", "job.yaml", *(f"--data={name}={name}.csv" for name in names), "--out", "run")
    history = [json.loads(line)["evaluate"] for line in next(tmp_path.rglob("history.jsonl")).read_text().splitlines()]
    model = load_file(tmp_path / "run" / ("model.safetensors" if decider == "script" else "best.safetensors"))
    _, validation, test = (
        roc_auc_score(part[..., 4].ravel(), (part[..., :4] @ model["weight"][0]).ravel())
        for part in np.split(rows, 3, 1)
    )
    assert len(history) < 40
    assert max(record.get("auc", 0) for record in history) == pytest.approx(validation, abs=1e-3)
    if decider == "script":
        assert history[-1] == pytest.approx({"test_auc": test}, abs=1e-3)
