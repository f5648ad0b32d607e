"""The README's script trains the right model."""

from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from .copy import shell
from .text import ROOT, blocks

COMMANDS = """
umbel new my-job
umbel new --script study/train.py
cp my-job/sample.csv study
umbel run study --data a=my-job/data/examples-1.csv --data b=my-job/data/examples-2.csv \\
    --data c=my-job/data/examples-3.csv
"""


@pytest.mark.process
def test_the_example_trains_on_the_given_files(tmp_path: Path) -> None:
    (tmp_path / "study").mkdir()
    (script,) = (block.text for block in blocks("python") if block.page == ROOT / "README.md")
    (tmp_path / "study/train.py").write_text(script)
    said = shell(COMMANDS, tmp_path)

    # With one step a round, FedAvg is gradient descent on the pooled rows, and ends at their least squares.
    files = (tmp_path / "my-job/data").iterdir()
    rows = np.concatenate([np.loadtxt(file, delimiter=",", skiprows=1, usecols=range(4))[:100] for file in files])
    expected, *_ = np.linalg.lstsq(rows[:, :3], rows[:, 3], rcond=None)
    (run,) = (tmp_path / "runs").iterdir()
    assert load_file(run / "model.safetensors")["weight"] == pytest.approx(expected, abs=1e-3)

    assert "data    silo-b: my-job/data/examples-2.csv\n" in said
    assert "my-job/data/examples-2.csv" in (run / "report.html").read_text()
    assert "Network traffic, in the first round" in (run / "report.html").read_text()
    log = tmp_path / said.partition("\noutput  ")[2].split()[0]
    assert log.read_text().count("{'loss': ") == 20
