"""The README's script and commands are one example."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import load_file

from .copy import shell
from .text import ROOT, blocks


def block_with(language: str, text: str) -> str:
    return next(block.text for block in blocks(language) if block.page == ROOT / "README.md" and text in block.text)


@pytest.mark.process
def test_the_example_trains_on_the_given_files(tmp_path: Path) -> None:
    (tmp_path / "study").mkdir()
    (tmp_path / "study/train.py").write_text(block_with("python", "script.rounds"))
    said = shell(block_with("sh", "--script study"), tmp_path)

    # With one step a round, FedAvg is gradient descent on the pooled rows, and ends at their least squares.
    files = (tmp_path / "my-job/data").iterdir()
    rows = np.concatenate([np.loadtxt(file, delimiter=",", skiprows=1, usecols=range(4))[:100] for file in files])
    expected, *_ = np.linalg.lstsq(rows[:, :3], rows[:, 3], rcond=None)
    (run,) = (tmp_path / "runs").iterdir()
    assert load_file(run / "model.safetensors")["weight"] == pytest.approx(expected, abs=1e-3)

    assert "data    silo-b: my-job/data/examples-2.csv\n" in said
    assert "my-job/data/examples-2.csv" in (run / "report.html").read_text()
    assert "Bytes moved, at first" in (run / "report.html").read_text()
    log = tmp_path / said.partition("\noutput  ")[2].split()[0]
    assert log.read_text().count("{'loss': ") == 20
