"""No public name, command, option, field, chart value or metric of a supported release has gone unintentionally."""

import subprocess
import sys
from fnmatch import fnmatchcase
from pathlib import Path

import pytest
import yaml

from .releases import HERE, each, taken_from

ROOT = Path(__file__).parents[2]

pytestmark = pytest.mark.process


@each()
def test_nothing_is_gone(release: Path, tmp_path: Path) -> None:
    for part in ("runtime", "operator", "crds", "helm"):
        taken_from(release, part, tmp_path)
    compared = subprocess.run(
        [sys.executable, ROOT / "hack/surface.py", tmp_path, ROOT], capture_output=True, text=True, check=False
    )
    assert "Traceback" not in compared.stderr, compared.stderr
    gone = [line for line in compared.stdout.splitlines() if line.startswith("- ")]
    assert compared.returncode == bool(gone), compared.stdout + compared.stderr
    intended = yaml.safe_load((HERE / "intended.yaml").read_text())[release.name]["gone"]
    patterns = [line for difference in intended for line in difference["lines"]]
    unintended = [line for line in gone if not any(fnmatchcase(line, pattern) for pattern in patterns)]
    assert not unintended, "restore these, or give their reason in intended.yaml"
    assert all(any(fnmatchcase(line, pattern) for line in gone) for pattern in patterns), "intended, but still there"
