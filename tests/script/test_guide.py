"""The script and the manifest of the guide, as a reader would copy them."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

import numpy as np
import pytest
import torch
from commands import umbel
from safetensors.numpy import load_file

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
