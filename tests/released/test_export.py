"""A model that an earlier release has written can be exported."""

from pathlib import Path

import numpy as np
import pytest
from commands import umbel
from safetensors.numpy import load_file

from .releases import files, unpacked

pytestmark = pytest.mark.process


@files("stopped-simulation.tar.gz")
def test_the_model_of_an_earlier_simulation_is_exported(file: Path, tmp_path: Path) -> None:
    run = unpacked(file, tmp_path)
    umbel("export", run, "-o", tmp_path / "served")
    np.testing.assert_equal(load_file(tmp_path / "served/model.safetensors"), load_file(run / "model.safetensors"))
