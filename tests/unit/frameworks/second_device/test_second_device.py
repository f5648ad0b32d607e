"""The torch adapters on another device than the CPU. The tests' machines have no GPU, so backend.cpp stands in for one.

torch cannot forget a device, so the checks run in a process of their own.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from ..silo import child_environment
from .device import compiled

pytestmark = [pytest.mark.system, pytest.mark.frameworks]  # a C++ compiler


def test_the_adapters_train_on_a_second_device(tmp_path: Path) -> None:
    library = compiled(tmp_path)
    checks = subprocess.run(
        [sys.executable, "-m", "frameworks.second_device.checks", library],
        cwd=tmp_path,
        env=child_environment(),
        capture_output=True,
        text=True,
        check=False,
    )
    assert checks.returncode == 0, checks.stderr
