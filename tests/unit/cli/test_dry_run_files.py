"""A dry run finds a faulty file, although a job that starts from a model file does not have to run its script."""

import json
from pathlib import Path

import commands
import pytest

MANIFEST = """\
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: lora}
spec:
  app: {script: train.py}
  model: {initial: {from: Checkpoint, uri: %s}}
  silos: [{name: a, dataset: ct}, {name: b, dataset: ct}, {name: c, dataset: ct}]
"""
NEEDS_A_SILO = "import os\nos.environ['MODELS_OF_THE_SILO']\n"


@pytest.mark.parametrize(
    ("script", "fault"),
    [
        (None, "spec.app.script: file train.py not found"),
        ("\nfor epoch in rounds\n", "(train.py, line 2)"),
        ("\0", "spec.app.script: SyntaxError"),
        (NEEDS_A_SILO, "spec.model.initial.uri: file initial.safetensors not found; run `umbel initial`"),
    ],
)
def test_a_faulty_file_is_refused(tmp_path: Path, script: str | None, fault: str) -> None:
    (tmp_path / "job.yaml").write_text(MANIFEST % "initial.safetensors")
    if script is not None:
        (tmp_path / "train.py").write_text(script)
    assert fault in commands.umbel("run", tmp_path, "--dry-run", fails=True)


@pytest.mark.process
def test_files_that_only_the_image_and_the_silos_have_are_not_needed(tmp_path: Path) -> None:
    (tmp_path / "job.yaml").write_text(MANIFEST % "/only/in/the/image.safetensors")
    (tmp_path / "train.py").write_text(NEEDS_A_SILO)
    assert "bytes: unknown" in commands.umbel("run", tmp_path, "--dry-run")


PRINTING_CLIENT = """
import numpy, umbel
print("loading")
class Client(umbel.Client):
    def initial(self, ctx): return {"head": numpy.zeros(2, "float32"), "body": numpy.zeros(2, "float32")}
    def num_examples(self, ctx): return 10
    def fit(self, parameters, ctx): return umbel.Update(parameters)
app = Client()
"""


def test_buffered_output_does_not_hide_the_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    (tmp_path / "printing.py").write_text(PRINTING_CLIENT)
    spec = {
        "app": {"client": "printing:app"},
        "model": {"localParameters": ["hed"]},
        "rounds": {"total": 1},
        "silos": [{"name": name, "dataset": name} for name in "abc"],
    }
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "job"}, "spec": spec}
    (tmp_path / "job.yaml").write_text(json.dumps(job))
    assert "spec.model.localParameters: " in commands.umbel("run", tmp_path, "--dry-run", fails=True)
