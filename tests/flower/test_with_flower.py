"""Runs the files ``check_*.py`` in a process of their own, since Flower needs an older protobuf than the other tests.

By hand: ``PYTHONPATH=.venv/flower .venv/bin/pytest tests/flower/check_*.py``.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import umbel.flower


@pytest.mark.frameworks
@pytest.mark.process
def test_the_checks_pass_with_flower_installed(tmp_path: Path) -> None:
    checks = sorted(Path(__file__).parent.glob("check_*.py"))
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment |= {"PYTHONPATH": f"{sys.prefix}/flower", "FLWR_TELEMETRY_ENABLED": "0", "OMP_NUM_THREADS": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 'in'}", *checks]
    ended = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stdout + ended.stderr


def test_without_flower_the_error_says_what_to_install() -> None:
    with pytest.raises(umbel.flower.FlowerError, match="pip install 'flwr"):
        umbel.flower.federate(lambda context: None)
