"""Runs ``check_trl.py`` in a process of its own, since TRL's packages are installed apart from the others.

By hand: ``PYTHONPATH=.venv/trl .venv/bin/pytest tests/unit/frameworks/check_trl.py``.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.frameworks
@pytest.mark.process
def test_the_checks_pass_with_trl_installed(tmp_path: Path) -> None:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment |= {"PYTHONPATH": f"{sys.prefix}/trl", "OMP_NUM_THREADS": "1", "HF_HOME": str(tmp_path / "cache")}
    environment |= {"HF_HUB_OFFLINE": "1", "HF_HUB_DISABLE_TELEMETRY": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 'in'}"]
    checks = Path(__file__).with_name("check_trl.py")
    ended = subprocess.run([*command, checks], env=environment, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stdout + ended.stderr
