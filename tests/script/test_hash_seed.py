"""User code has the same hash seed in every process, so that a set keeps its order through a restart."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from .study import Study

pytestmark = pytest.mark.process

HASH = "hash('patient') % 1000"
SCRIPT = f"""
import numpy as np
from umbel import script

model = dict(w=np.zeros(1))
for epoch in script.rounds(range(1), model, examples=20):
    model["w"] += {HASH}
"""
CLIENT = f"""
import numpy as np
import umbel

class App(umbel.Client):
    def initial(self, ctx):
        return dict(w=np.zeros(1))

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        return umbel.Update(dict(w=parameters["w"] + {HASH}))

app = App()
"""


@pytest.mark.parametrize(
    ("command", "code", "seed"),
    [
        pytest.param("simulate", "train.py", "", marks=pytest.mark.essential),
        ("simulate", "train.py", "7"),
        ("run", "hashing:app", ""),
    ],
)
def test_the_seed_is_fixed_unless_it_is_set(tmp_path: Path, monkeypatch, command: str, code: str, seed: str) -> None:
    monkeypatch.setenv("PYTHONHASHSEED", seed)
    study = Study(tmp_path, [1])
    (study.folder / "train.py").write_text(SCRIPT)
    (study.folder / "hashing.py").write_text(CLIENT)
    expected = subprocess.check_output(
        [sys.executable, "-c", f"print({HASH})"], env=os.environ | {"PYTHONHASHSEED": seed or "0"}
    )
    assert getattr(study, command)(code, "{data}", rounds=1).model["w"].item() == pytest.approx(int(expected))
