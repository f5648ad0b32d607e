"""DDP and FSDP with two real ranks over gloo."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from needs import linux_only
from safetensors.numpy import load_file
from umbel_cluster.ports import free_port

from tests.commands import umbel

pytestmark = [pytest.mark.frameworks, pytest.mark.process, linux_only]

HERE = Path(__file__).parent
JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {name: ranks}
spec:
  app: {client: "parallel_script:app"}
  seed: 0
  preflight: false
  strategy: {name: SCAFFOLD, parameters: {clientLearningRate: 0.02}}
  model: {localParameters: ["head.*"]}
  rounds: {total: 3, quorum: 2}
  privacy: {minCohort: 2, allowSmallCohort: true}
  metrics: [{name: rmse}]
  silos: [{name: a, dataset: one}, {name: bb, dataset: two}]
"""


@pytest.fixture(autouse=True)
def on_the_cpu(monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")


def test_two_ranks_train_like_the_plain_script_or_are_refused(tmp_path):
    command = [sys.executable, HERE / "two_ranks.py", str(free_port())]
    environment = {**os.environ, "OMP_NUM_THREADS": "1", "HF_HUB_OFFLINE": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "builds the whole model" not in done.stderr


def test_a_run_with_failing_ranks_gives_the_model_of_one_rank(tmp_path):
    shutil.copy(HERE / "parallel_script.py", tmp_path)
    (job := tmp_path / "job.yaml").write_text(JOB)
    command = [sys.executable, "-m", "umbel", "run", job, "--ranks=2", "--out", tmp_path / "two"]
    subprocess.run(command, cwd=tmp_path, check=True)
    umbel("simulate", job, "--out", tmp_path / "one")
    assert sorted(mark.name for mark in tmp_path.rglob("failed-?")) == ["failed-0", "failed-1"]
    one, two = (load_file(tmp_path / name / "model.safetensors") for name in ("one", "two"))
    for name, array in one.items():
        np.testing.assert_allclose(two[name], array, atol=1e-6, err_msg=name)
