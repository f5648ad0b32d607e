"""The template `detection` learns under secure aggregation, and publishes pycocotools' mAP of all held-out images."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import yaml
from commands import umbel as command
from detections import coco_map
from PIL import Image

import umbel

pytestmark = [pytest.mark.frameworks, pytest.mark.process]

PAGE = Path(__file__).parents[2] / "docs/train/detection.md"
# It runs in a process of its own, because transformers would import torchvision in all later tests.
PREDICT = """
import json, runpy, sys, torch, umbel
images = []
for silo in (1, 2, 3):
    sys.argv = ["train.py", "--data", f"data/examples-{silo}", "--epochs", "0"]
    script = runpy.run_path("train.py")
    images += script["held_out"]
model = umbel.torch.load(script["model"], "run/best.safetensors").cpu().eval()
with torch.no_grad():
    found = model([image for image, _ in images])
print(json.dumps([[target for _, target in images], found], default=torch.Tensor.tolist))
"""
READ_SCAN = """
import runpy, sys
sys.argv = ["train.py", "--epochs", "0"]
print(runpy.run_path("train.py")["read_image"]("scan.png").tolist())
"""


def test_it_learns_and_keeps_the_model_with_the_best_map(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", f"{sys.prefix}/libraries", prepend=os.pathsep)  # which has torchvision
    job = tmp_path / "shapes"
    command("new", job, "--template", "detection")
    assert not json.loads((job / "data/examples-3/val.json").read_text())["annotations"]
    annotations = json.loads((job / "data/examples-2/train.json").read_text())["annotations"]
    assert {each["category_id"] for each in annotations} == {1, 2}
    manifest = yaml.safe_load((job / "job.yaml").read_text())
    manifest["spec"]["privacy"] = {"secureAggregation": "Quorum", "minExamples": 1}  # which lifts the rounding
    (job / "job.yaml").write_text(yaml.safe_dump(manifest))
    command("run", job, "--out", job / "run")

    history = [json.loads(line) for line in next((job / "run").rglob("history.jsonl")).read_text().splitlines()]
    best = max(history, key=lambda record: record["evaluate"]["map"])
    assert best is [record for record in history if record["best"]][-1]
    assert best["evaluate"]["map50"] > 0.5
    predicted = subprocess.run([sys.executable, "-c", PREDICT], cwd=job, check=True, stdout=subprocess.PIPE)
    wanted = coco_map(*json.loads(predicted.stdout), 3)
    print(f"published {best['evaluate']}, pycocotools {wanted}")
    assert (best["evaluate"]["map"], best["evaluate"]["map50"]) == pytest.approx(wanted, abs=1e-3)


def test_it_reads_sixteen_bit_images(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", f"{sys.prefix}/libraries", prepend=os.pathsep)
    job = tmp_path / "shapes"
    command("new", job, "--template", "detection")
    Image.fromarray(np.array([[0, 13107, 65535]], np.uint16)).save(job / "scan.png")
    read = subprocess.run([sys.executable, "-c", READ_SCAN], cwd=job, check=True, stdout=subprocess.PIPE)
    np.testing.assert_allclose(json.loads(read.stdout), [[[0, 0.2, 1]]] * 3, rtol=1e-6)


def test_the_pages_matches() -> None:
    names = {"metrics": umbel.metrics}
    exec(re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)[1], names)
    assert names["map50"] == pytest.approx(51 / 101 / 2)  # half of one class is found, and none of the other
