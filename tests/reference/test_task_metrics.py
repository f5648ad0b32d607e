"""Whole simulations publish the mAP, word error rate and BLEU of the pooled data, for clients and for scripts."""

import json
import pickle
import sys
from pathlib import Path

import jiwer
import pytest
import sacrebleu
import yaml
from commands import umbel as command
from detections import coco_map, make_images
from manifests import job_manifest

SILOS = {"a": slice(0, 15), "b": slice(15, 45), "c": slice(45, 60)}
TARGETS, PREDICTIONS = make_images(0, 60, 3)
# Silo c has only images without objects, and only silent clips.
TARGETS[45:] = [{"boxes": [], "labels": []}] * 15
REFERENCES = ["take one tablet a day"] * 15 + ["no fracture of the left wrist"] * 30 + [""] * 15
OUTPUTS = ["take one tablet a day"] * 15 + ["a fracture of the wrist"] * 30 + ["thank you"] * 15
ERRORS = [0] * 15 + [2] * 30 + [2] * 15

MEASURE = """
import pickle
import sys

import numpy as np
import umbel
from umbel import metrics, script

def measure(path):
    with open(path, "rb") as file:
        targets, predictions, references, outputs, errors = pickle.load(file)
    return len(targets), {
        "map": metrics.mean_average_precision(targets, predictions, num_classes=3),
        "wer": metrics.ratio(errors, [len(text.split()) for text in references]),
        "bleu": metrics.bleu(references, outputs),
    }
"""
CLIENT = """
class Measuring(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        return umbel.Update({"w": parameters["w"] + 1})

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(*measure(ctx.dataset.path))

app = Measuring()
"""
SCRIPT = """
model = {"w": np.zeros(1)}
for epoch in script.rounds(range(1), model, examples=20):
    model["w"] += 1
    script.exchange()
    examples, measured = measure(sys.argv[1])
    script.report(examples, **measured)
"""
APPS = {
    "client": {"client": "measuring:app"},
    "script": {"script": "measuring.py", "args": ["{data}"], "sample": "a.pickle"},
}


@pytest.mark.parametrize(
    ("code", "role", "privacy"),
    [
        ("client", "Train", {"secureAggregation": "Everyone"}),
        ("client", "Evaluate", {}),
        ("script", "Train", {}),
        ("script", "Evaluate", {"secureAggregation": "Quorum"}),
    ],
)
def test_the_values_are_those_of_the_pooled_data(tmp_path: Path, monkeypatch, code, role, privacy) -> None:
    monkeypatch.delitem(sys.modules, "measuring", raising=False)
    (tmp_path / "measuring.py").write_text(MEASURE + (CLIENT if code == "client" else SCRIPT))
    for silo, rows in SILOS.items():
        columns = [column[rows] for column in (TARGETS, PREDICTIONS, REFERENCES, OUTPUTS, ERRORS)]
        (tmp_path / f"{silo}.pickle").write_bytes(pickle.dumps(columns))
    spec = {
        "app": APPS[code],
        "rounds": {"total": int(role == "Train")},
        "metrics": [{"name": name} for name in ("map", "wer", "bleu")],
        "privacy": privacy,
        "silos": [{"name": silo, "dataset": silo, "role": role} for silo in SILOS],
    }
    (tmp_path / "job.yaml").write_text(yaml.safe_dump(job_manifest("tasks", spec)))
    data = [f"--data={silo}={tmp_path / silo}.pickle" for silo in SILOS]
    command("simulate", tmp_path, "--out", tmp_path / "run", *data)

    record = json.loads(next((tmp_path / "run").rglob("history.jsonl")).read_text().splitlines()[-1])
    published = record["evaluate"] if role == "Train" else record["external"]["metrics"]
    assert published == {
        "map": pytest.approx(coco_map(TARGETS, PREDICTIONS, 3)[0], abs=1e-3),
        "wer": pytest.approx(jiwer.wer(REFERENCES, OUTPUTS)),
        "bleu": pytest.approx(sacrebleu.corpus_bleu(OUTPUTS, [REFERENCES]).score),
    }
