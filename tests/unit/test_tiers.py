"""Each test is in exactly one tier, and a lower tier does not import the modules of a higher one."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import tiers

MODULES = {
    "test_mixed.py": """
def test_plain(): pass
@pytest.mark.frameworks
def test_with_torch(): pass
@pytest.mark.system
def test_with_helm(): pass
""",
    "test_jobs.py": """
pytestmark = pytest.mark.process
def test_any_job(): pass
@pytest.mark.essential
def test_essential_job(): pass
""",
    "test_torch.py": """
import heavy
pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]
def test_adapter(): pass
@pytest.mark.slurm
def test_adapter_on_slurm(): pass
""",
}


def run_pytest(folder: Path, *options: str, **variables: str) -> subprocess.CompletedProcess[str]:
    variables |= {"PYTHONPATH": str(Path(tiers.__file__).parent), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "tiers", "-q", *options]
    return subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("tier", "expected"),
    [
        ("basic", {"plain", "essential_job"}),
        ("frameworks", {"with_torch", "any_job", "adapter"}),
        ("system", {"with_helm", "adapter_on_slurm"}),
    ],
)
def test_a_tier_has_its_tests(tier: str, expected: set[str], tmp_path: Path) -> None:
    for name, text in MODULES.items():
        (tmp_path / name).write_text(f"import pytest\n{text}")
    if tier != "basic":
        (tmp_path / "heavy.py").touch()
    done = run_pytest(tmp_path, "--tier", tier, "--collect-only")
    assert done.returncode == 0, done.stdout
    assert set(re.findall(r"^\S+::test_(\w+)$", done.stdout, re.MULTILINE)) == expected


@pytest.mark.parametrize("marker", ["system", "frameworks", "process"])
def test_a_test_that_no_tier_would_run_is_refused(marker: str, tmp_path: Path) -> None:
    (tmp_path / "marks.py").write_text(f"import pytest\nslow = pytest.mark.{marker}")
    (tmp_path / "test_lost.py").write_text("from marks import slow\n@slow\ndef test_job(): pass")
    assert "no tier would run test_lost.py::test_job" in run_pytest(tmp_path, "--tier=basic").stderr


@pytest.mark.parametrize(("short", "outcome"), [("", "1 passed"), ("true", "1 skipped")])
def test_a_benchmark_is_skipped_only_on_request(short: str, outcome: str, tmp_path: Path) -> None:
    (tmp_path / "test_speed.py").write_text("import pytest\n@pytest.mark.outside_ci\ndef test_benchmark(): pass")
    assert outcome in run_pytest(tmp_path, "--tier=basic", CI="true", UMBEL_TEST_SHORT=short).stdout


@pytest.mark.parametrize(("ci", "outcome"), [("", pytest.skip.Exception), ("true", pytest.fail.Exception)])
def test_a_missing_tool_is_a_failure_only_in_ci(
    ci: str, outcome: type[BaseException], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CI", ci)
    with pytest.raises(outcome, match="no emulator"):
        tiers.tool_is_missing("no emulator")
