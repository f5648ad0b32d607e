"""The template `monai` learns, reads a hospital's own folder, and releases MONAI's Dice of all scans."""

import json
import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from commands import umbel as command
from templates import alone, simulate

import umbel

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

PAGE = Path(__file__).parents[2] / "docs/train/medical-images.md"


@pytest.fixture
def job(tmp_path: Path) -> Path:
    command("new", tmp_path / "scans", "--template", "monai")
    return tmp_path / "scans"


def test_it_learns_and_releases_the_dice_of_all_scans(job: Path, tmp_path: Path) -> None:
    import monai
    import torch

    folders = [job / "data/examples-1", job / "data/examples-2", (job / "data/examples-3").rename(tmp_path / "own")]
    scripts = [alone(job, "--data", folder, "--epochs", 0) for folder in folders]
    simulate(job, "--rounds", 2, "--out", tmp_path / "run", "--data", f"examples-3={folders[2]}")
    (history,) = (tmp_path / "run").rglob("history.jsonl")
    first, last = (json.loads(line)["evaluate"] for line in history.read_text().splitlines())
    assert last["loss"] < first["loss"]
    assert last["dice_lesion"] > 0.3

    model = umbel.torch.load(scripts[0]["model"], tmp_path / "run/model.safetensors").cpu().eval()
    dice = monai.metrics.DiceMetric(include_background=False, num_classes=3)
    for scan in (scan for script in scripts for scan in monai.data.DataLoader(script["held_out"])):
        with torch.no_grad():
            scores = monai.inferers.sliding_window_inference(scan["image"], scripts[0]["PATCH"], 4, model)
        dice(scores.argmax(1, keepdim=True), scan["label"])
    wanted = [dice.aggregate().item(), *dice.aggregate("mean_batch").tolist()]
    assert [last["dice"], last["dice_organ"], last["dice_lesion"]] == pytest.approx(wanted, abs=1e-4)


def test_patches_follow_torchs_seed_and_differ_by_epoch(job: Path) -> None:
    import torch

    for part in ("images", "labels"):  # three copies of the sample's scan, so only the transforms make a difference
        for name in ("01", "02"):
            (job / f"sample/{part}/{name}.nii.gz").write_bytes((job / f"sample/{part}/00.nii.gz").read_bytes())

    def last_patches(seed: int, epochs: int) -> Any:
        torch.manual_seed(seed)
        return alone(job, "--data", "sample", "--epochs", epochs)["batch"]["image"].numpy().tobytes()

    first = last_patches(1, 1)
    assert last_patches(1, 1) == first
    assert first not in (last_patches(1, 2), last_patches(2, 1))


def test_a_folder_without_scans_or_labels_is_explained(job: Path) -> None:
    (job / "data/examples-1/labels/03.nii.gz").unlink()
    for folder, said in (("data", "no NIfTI"), ("data/examples-1", "03.nii.gz is missing")):
        with pytest.raises(ValueError, match=said):
            alone(job, "--data", folder)


def test_the_pages_hausdorff_distance() -> None:
    import monai
    import torch

    masks, totals = torch.zeros(2, 1, 1, 9, 9, 9), umbel.metrics.Totals()
    masks[0, 0, 0, 2, 2, 2] = masks[1, 0, 0, 5, 6, 2] = 1  # class 2 is in neither
    _, block = re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
    exec(
        block,
        {"monai": monai, "metrics": umbel.metrics, "masks": masks, "count": 3, "totals": totals, "SPACING": (2.0,) * 3},
    )
    assert totals.result() == {"hd95": pytest.approx(2 * np.hypot(3, 4))}
