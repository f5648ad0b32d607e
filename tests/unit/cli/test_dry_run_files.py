"""A dry run finds a faulty file, although a job that starts from a model file does not have to run its script."""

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
