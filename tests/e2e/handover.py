"""The journey of a fine-tuning to its end: a folder that loads without Umbel, and the predictions in a silo."""

import json
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
import yaml
from export.exported import evaluate_without_umbel
from process.harness import wait_for
from safetensors.numpy import load_file

import umbel

from . import datasets
from .hub_backend import Hub
from .table import IMAGE, Object

PRETRAINED = "sentence-transformers/all-MiniLM-L6-v2"
PATIENCE = 900.0  # several processes import transformers, one after the other
LABELS = {
    "east": {"a dog": 0, "a cat": 0, "an apple": 1, "a plum": 1, "a bus": 2, "a train": 2},
    "west": {"a horse": 0, "a goat": 0, "a cherry": 1, "a peach": 1, "a car": 2, "a truck": 2},
}
RESTARTED = "west"


def download_base(folder: Path) -> Path:
    from huggingface_hub import snapshot_download

    files = ["config.json", "model.safetensors", "tokenizer.json", "tokenizer_config.json"]
    return Path(snapshot_download(PRETRAINED, local_dir=folder, allow_patterns=files))


def make_manifest(base: str) -> Object:
    job = umbel.Job(
        script="with_lora.py",
        name="handover",
        image=IMAGE,
        args=["{data}", base],
        sample="sample",
        silos=list(LABELS),
        rounds={"total": 10, "timeoutSeconds": 3000},
        privacy={"minCohort": 2, "minExamples": 1},
    )
    manifest: Object = yaml.safe_load(job.yaml())
    manifest["spec"]["app"]["keepFiles"] = True
    return manifest


def train_with_restart(hub: Hub, manifest: Object, restart: Callable[[str], None]) -> None:
    """Restarts one silo at the top of the last epoch, which is after the best one."""
    for silo, labels in LABELS.items():
        (hub.data / silo / "texts.json").write_text(json.dumps(labels))
    with datasets.gate(hub.data / RESTARTED / "lora-epoch-3") as is_reached:
        hub.apply(manifest)
        wait_for(lambda: is_reached() or hub.true_condition("Failed"), "the last epoch", PATIENCE)
        assert is_reached(), hub.story()
        restart(RESTARTED)
    end = wait_for(lambda: hub.true_condition("Complete", "Failed"), "the job's end", PATIENCE)
    assert end["type"] == "Complete", hub.story()


def check_handover(served: Path, record: Path, ask_agent: Callable[..., str]) -> None:
    """``served``: the exported folder. ``ask_agent`` runs `umbel agent` in the silo that was restarted."""
    labels = LABELS["east"] | LABELS[RESTARTED]
    inputs = f"tokenizer({list(labels)}, padding=True, return_tensors='pt')"
    logits = np.array(evaluate_without_umbel(served, f"model(**{inputs}).logits.tolist()"))
    losses = np.log(np.exp(logits).sum(1)) - logits[range(len(labels)), list(labels.values())]
    assert losses.mean() == pytest.approx(json.loads(record.read_text())["metrics"]["evaluate"]["loss"], rel=1e-5)

    wait_for(lambda: "predictions.json" in ask_agent("files", "handover"), "the script's end", PATIENCE)
    files = served.with_name("files")
    ask_agent("files", "handover", "-o", str(files))
    predictions = json.loads((files / "out/predictions.json").read_text())
    np.testing.assert_allclose(predictions, logits[-len(LABELS[RESTARTED]) :], atol=1e-5)

    exported = load_file(served / "adapter_model.safetensors")
    first_epoch = load_file(files / "out/checkpoint-2/adapter_model.safetensors")
    assert exported.keys() == first_epoch.keys()
    for name, array in exported.items():
        np.testing.assert_allclose(array, first_epoch[name], atol=1e-6)
