"""No public name, command, option, field, chart value or metric of an earlier release has gone."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from .releases import each, taken_from

ROOT = Path(__file__).parents[2]

pytestmark = pytest.mark.process


@each()
def test_nothing_is_gone(release: Path, tmp_path: Path) -> None:
    for part in ("runtime", "operator", "crds", "helm"):
        taken_from(release, part, tmp_path)
    compared = subprocess.run(
        [sys.executable, ROOT / "hack/surface.py", tmp_path, ROOT], capture_output=True, text=True, check=False
    )
    assert compared.returncode == 0, compared.stdout + compared.stderr
    is_new = "+ umbel.Algorithm\n" in compared.stdout
    assert is_new == (release.name in ("4c7f213", "1e9b297")), "a name is new only for the releases that lacked it"
