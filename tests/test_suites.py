"""The Makefile divides the tests into suites. Each test is in exactly one, and each suite is run and documented."""

import argparse
import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import selection
import yaml
from docs.copy import ENVIRONMENT
from needs import tool_is_missing

ROOT = Path(__file__).parents[1]
REPEATING = ("test-versions", "test-oldest")  # they run the tests of other suites again, with other versions

LISTING = """
import json, pathlib

def pytest_collection_finish(session):
    found = {item.nodeid: [marker.name for marker in item.iter_markers()] for item in session.items}
    pathlib.Path(__file__).with_suffix(".json").write_text(json.dumps(found))
"""


def commands_of(target: str) -> list[list[str]]:
    dry_run = ["make", "--dry-run", "--no-print-directory", target, "TESTS="]
    return [
        shlex.split(line)
        for line in subprocess.check_output(dry_run, cwd=ROOT, env=ENVIRONMENT, text=True).splitlines()
    ]


def targets_of_test_all() -> list[str]:
    ((_, *targets),) = commands_of("test-all")
    return targets


class Suite:
    """The folders and markers that a target gives to pytest."""

    def __init__(self, target: str) -> None:
        (command,) = (words for words in commands_of(target) if "pytest" in words)
        parser = argparse.ArgumentParser()
        parser.add_argument("paths", nargs="+")
        parser.add_argument("--ignore", action="append", default=[])
        for option in ("-m", "-n", "--maxprocesses", "--dist", "--durations"):
            parser.add_argument(option)
        self._options = parser.parse_intermixed_args(command[command.index("pytest") + 1 :])

    def has(self, test: str, markers: list[str]) -> bool:
        file = Path(test.partition("::")[0])
        is_named = any(map(file.is_relative_to, self._options.paths))
        is_ignored = any(map(file.is_relative_to, self._options.ignore))
        return is_named and not is_ignored and selection.selects(self._options.m, markers)


def collected(folder: Path, *options: str | Path, cwd: Path) -> dict[str, list[str]]:
    """Returns the tests that pytest would run, each with its markers."""
    (folder / "listing.py").write_text(LISTING)
    path = os.pathsep.join([str(folder), str(ROOT / "tests")])
    command = [sys.executable, "-m", "pytest", "-p", "listing", "--collect-only", "-qq", *options]
    done = subprocess.run(command, cwd=cwd, env=os.environ | {"PYTHONPATH": path}, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return dict(json.loads((folder / "listing.json").read_text()))


@pytest.mark.frameworks  # to import all modules
@pytest.mark.essential
def test_every_test_is_in_exactly_one_suite(tmp_path: Path) -> None:
    suites = {target: Suite(target) for target in targets_of_test_all() if target not in ("lint", *REPEATING)}
    places = {
        test: [target for target, suite in suites.items() if suite.has(test, markers)]
        for test, markers in collected(tmp_path, cwd=ROOT).items()
    }
    assert {test: found for test, found in places.items() if len(found) != 1} == {}
    assert {found[0] for found in places.values()} == suites.keys(), "a suite has no test"


def test_every_suite_is_in_the_table_and_in_the_workflow() -> None:
    targets = sorted(targets_of_test_all())
    assert sorted(re.findall(r"^\| `make ([\w-]+)` \|", (ROOT / "tests/README.md").read_text(), re.M)) == targets
    jobs = yaml.safe_load((ROOT / ".github/workflows/tests.yaml").read_text())["jobs"]
    matrices = [job["strategy"]["matrix"] for job in jobs.values()]
    in_workflow = {target for matrix in matrices for target in matrix["target"]}
    in_workflow |= {extra["target"] for matrix in matrices for extra in matrix.get("include", ())}
    ((_, *versions),) = commands_of("test-versions")
    assert in_workflow == {*targets, *versions} - {"test-versions"}


@pytest.mark.parametrize("target", ["test-lowest", "test-newest", "test-oldest"])
def test_the_version_suites_exclude_only_paths_that_exist(target: str) -> None:
    (command,) = (words for words in commands_of(target) if "pytest" in words)
    excluded = [word.removeprefix("--ignore=") for word in command if word.startswith("--ignore=")]
    assert excluded
    assert [path for path in excluded if not (ROOT / path).exists()] == []


MODULES = {
    "test_mixed.py": "def test_plain(): pass\n@pytest.mark.frameworks\ndef test_with_torch(): pass",
    "test_jobs.py": "pytestmark = pytest.mark.process\ndef test_a(): pass\n@pytest.mark.essential\ndef test_b(): pass",
    "test_torch.py": "import not_installed\npytestmark = [pytest.mark.frameworks]\ndef test_adapter(): pass",
}


def test_a_module_is_imported_only_if_it_can_have_a_selected_test(tmp_path: Path) -> None:
    for name, text in MODULES.items():
        (tmp_path / name).write_text(f"import pytest\n{text}")
    found = collected(tmp_path, "-p", "selection", "-m", "not frameworks and (essential or not process)", cwd=tmp_path)
    assert found.keys() == {"test_mixed.py::test_plain", "test_jobs.py::test_b"}


@pytest.mark.process
@pytest.mark.essential
def test_a_program_starts_as_it_does_for_a_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A fork of a prepared process would hide a missing import, or a dependence on the order of a set."""
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    (tmp_path / "probe.py").write_text("import sys; print(hash('text'), 'umbel' in sys.modules)")
    one, other = (subprocess.check_output([sys.executable, tmp_path / "probe.py"], text=True).split() for _ in range(2))
    assert one[0] != other[0]
    assert one[1] == "False"


@pytest.mark.parametrize(("ci", "outcome"), [("", pytest.skip.Exception), ("true", pytest.fail.Exception)])
def test_a_missing_tool_is_a_failure_only_in_ci(
    ci: str, outcome: type[BaseException], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CI", ci)
    with pytest.raises(outcome, match="no emulator"):
        tool_is_missing("no emulator")
