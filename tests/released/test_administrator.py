"""What an administrator sees differs from each supported release only as `intended.yaml` says."""

import os
import subprocess
import sys
from fnmatch import fnmatchcase
from pathlib import Path

import pytest
import yaml
from umbel_cluster import tools

from .releases import HERE, SUPPORTED, taken_from

ROOT = HERE.parents[1]
INTENDED = yaml.safe_load((HERE / "intended.yaml").read_text())

pytestmark = [pytest.mark.process, pytest.mark.parametrize("release", SUPPORTED, ids=lambda folder: folder.name)]


def compare(subject: str, release: Path, folder: Path) -> None:
    command = [sys.executable, ROOT / "hack/surface.py", f"--{subject}", folder, ROOT]
    compared = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "Traceback" not in compared.stderr, compared.stderr
    found = compared.stdout.splitlines()
    patterns = [line for difference in INTENDED[release.name][subject] for line in difference["lines"]]
    unintended = [line for line in found if not any(fnmatchcase(line, pattern) for pattern in patterns)]
    assert not unintended, "undo these differences, or give their reason in intended.yaml"
    missing = [pattern for pattern in patterns if not any(fnmatchcase(line, pattern) for line in found)]
    assert not missing, "these differences were intended, and are gone"


def test_columns_command_lines_and_refusals(release: Path, tmp_path: Path) -> None:
    for part in ("runtime", "operator", "crds", "docs", "tests/unit/operator", "tests/manifests.py"):
        taken_from(release, part, tmp_path)
    compare("behavior", release, tmp_path)


@pytest.mark.system
def test_rights_and_bindings(release: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tools.built("helm")), prepend=os.pathsep)
    taken_from(release, "helm", tmp_path)
    compare("rights", release, tmp_path)
