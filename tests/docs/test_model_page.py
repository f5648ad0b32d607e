"""Every way of loading a job's model, as it stands in the guide."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from .copy import ENVIRONMENT, PATIENCE
from .text import ROOT, blocks

pytestmark = pytest.mark.process

PAGE = ROOT / "docs/train/load-a-model.md"
BLOCKS = [block.text for block in blocks("python") if block.page == PAGE]
LOADING = {  # heading -> what the block leaves
    "PyTorch": "model",
    "scikit-learn": "model",
    "JAX": "parameters",
    "Keras": "model",
    "NumPy": "parameters",
}
CLIENTS = {
    "PyTorch": "tests/released/c16113df/frameworks/torch.py",
    "scikit-learn": "examples/frameworks/sklearn/client.py",
    "JAX": "tests/released/c16113df/frameworks/jax.py",
    "Keras": "tests/released/c16113df/frameworks/keras.py",
    "NumPy": "examples/frameworks/numpy/client.py",
}
EXAMPLES = {"PyTorch": "torch", "scikit-learn": "sklearn", "JAX": "jax", "Keras": "keras", "NumPy": "numpy"}
PIPELINE = """

from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

plain = classifier


def classifier():
    return make_pipeline(StandardScaler(), plain())


def train(model, batches):
    model.fit(np.concatenate([x for x, _ in batches]), np.concatenate([y for _, y in batches]))


app = umbel.sklearn.federate(classifier, train, evaluate, examples, features=64, classes=CLASSES)
"""


def under(heading: str) -> list[str]:
    """The blocks of one section."""
    section = PAGE.read_text("utf-8").partition(f"\n## {heading}\n")[2].partition("\n#")[0]
    return [text for text in BLOCKS if text in section]


def loads(text: str, name: str, folder: Path) -> None:
    environment = {**ENVIRONMENT, "KERAS_BACKEND": os.environ.get("KERAS_BACKEND", "jax")}
    ended = subprocess.run(
        [sys.executable, "-P", ROOT / "tests/docs/loading.py", name],
        cwd=folder,
        env=environment,
        input=text,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=PATIENCE,
    )
    assert ended.returncode == 0, ended.stdout


@pytest.mark.frameworks
@pytest.mark.parametrize("heading", LOADING)
def test_the_plain_framework_takes_the_model(heading: str, tmp_path: Path) -> None:
    client = ROOT / CLIENTS[heading]
    (tmp_path / "client.py").write_text(client.read_text())
    shutil.copy(ROOT / "examples/frameworks" / EXAMPLES[heading] / "train.py", tmp_path)
    loads(under(heading)[0], LOADING[heading], tmp_path)


def test_a_plain_pipeline_takes_the_model(tmp_path: Path) -> None:
    client = (ROOT / "examples/frameworks/sklearn/client.py").read_text()
    (tmp_path / "client.py").write_text(client + PIPELINE)
    (tmp_path / "train.py").write_text("from client import CLASSES, classifier")
    loads(under("scikit-learn")[0], "model", tmp_path)


def test_every_block_is_tried() -> None:
    assert len(BLOCKS) == sum(len(under(heading)) for heading in LOADING)
