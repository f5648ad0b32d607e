"""The template `monai` learns, reads a hospital's own folder, and releases MONAI's Dice of all scans."""

from __future__ import annotations

import json
import re
import runpy
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from commands import umbel as command

import umbel

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

PAGE = Path(__file__).parents[2] / "docs/train/medical-images.md"
CONFIG = {"batchSize": 1}


@pytest.fixture
def client(tmp_path: Path) -> dict[str, Any]:
    """The names in the client of a new job."""
    command("new", tmp_path / "scans", "--template", "monai")
    return runpy.run_path(str(tmp_path / "scans/client.py"))


def context(folder: Path, silo: int, **fields: Any) -> umbel.Context:
    return umbel.Context(f"silo-{silo}", umbel.Dataset(f"synthetic-{silo}"), CONFIG, state_dir=folder, **fields)


def test_it_learns_and_releases_the_dice_of_all_scans(client: dict[str, Any], tmp_path: Path) -> None:
    import monai
    import torch

    job, own = tmp_path / "scans/job.yaml", client["synthesize"](tmp_path / "own", 3)
    shorter = job.read_text().replace("total: 10", "total: 2").replace("epochs: 2", "epochs: 1")
    job.write_text(shorter.replace("synthetic-3", "liver"))
    command("simulate", job, "--out", tmp_path / "run", "--data", f"liver={own}", "--workers", "1")
    (history,) = (tmp_path / "run").rglob("history.jsonl")
    first, last = (json.loads(line)["evaluate"] for line in history.read_text().splitlines())
    assert last["loss"] < first["loss"]
    assert last["dice_lesion"] > 0.3

    model = umbel.torch.load(client["network"](), tmp_path / "run/model.safetensors").eval()
    dice = monai.metrics.DiceMetric(include_background=False, num_classes=3)
    for scan in (scan for silo in (1, 2, 3) for scan in client["examples"](context(tmp_path, silo))[1]):
        with torch.no_grad():
            scores = monai.inferers.sliding_window_inference(scan["image"], client["PATCH"], 4, model)
        dice(scores.argmax(1, keepdim=True), scan["label"])
    wanted = [dice.aggregate().item(), *dice.aggregate("mean_batch").tolist()]
    assert [last["dice"], last["dice_organ"], last["dice_lesion"]] == pytest.approx(wanted, abs=1e-4)


def test_patches_follow_the_seed_and_differ_by_round(client: dict[str, Any], tmp_path: Path) -> None:
    def patches(**fields: int) -> bytes:
        """Returns the patches of the first scan, from a loader that is as new as after a restart."""
        ctx = context(tmp_path, 1, **fields)
        in_order = client["DataLoader"](client["examples"](ctx)[0].dataset)
        return next(ctx.steps(in_order))["image"].numpy().tobytes()

    first = patches(seed=1, round=1)
    assert patches(seed=1, round=1) == first
    assert first not in (patches(seed=1, round=2), patches(seed=2, round=1))


def test_a_folder_without_scans_or_labels_is_explained(client: dict[str, Any], tmp_path: Path) -> None:
    (client["synthesize"](tmp_path / "own", 1) / "labels/03.nii.gz").unlink()
    for folder, said in (
        (None, "--data liver=PATH"),
        (tmp_path, "no NIfTI"),
        (tmp_path / "own", "03.nii.gz is missing"),
    ):
        with pytest.raises(ValueError, match=said):
            client["load"](umbel.Context(dataset=umbel.Dataset("liver", folder)))


def test_the_pages_hausdorff_distance() -> None:
    import monai
    import torch

    masks, totals = torch.zeros(2, 1, 1, 9, 9, 9), umbel.metrics.Totals()
    masks[0, 0, 0, 2, 2, 2] = masks[1, 0, 0, 5, 6, 2] = 1  # class 2 is in neither
    (block,) = re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
    exec(block, {"monai": monai, "umbel": umbel, "masks": masks, "count": 3, "totals": totals, "SPACING": (2.0,) * 3})
    assert totals.result() == {"hd95": pytest.approx(2 * np.hypot(3, 4))}
