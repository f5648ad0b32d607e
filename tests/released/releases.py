"""What was released so far. Each release has a folder here, named after its commit, with files as they were written for
it. The tests beside the folders play all of them with today's product. A new release adds a folder, and its name to
`COMMITS`. Stored data stays for every release, and is never changed to suit the product. Programs, commands and chart
values are kept only for the releases in `SUPPORTED`.
"""

import json
import subprocess
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

HERE = Path(__file__).parent
# The oldest first.
COMMITS = (
    *("4c7f213", "1e9b297", "7df7c50", "a2fa4c27", "dbb244ad"),
    *("d298d924", "53a4aca3", "b9f42743", "8bcd2e04", "d4062b39", "547be614", "c16113df"),
)
RELEASES = [HERE / commit for commit in COMMITS]
PREVIOUS = RELEASES[-1]
SUPPORTED = [PREVIOUS]
DEFAULTS = {"547be614": "0.5", "c16113df": "0.11"}  # what a job that began under the release has recorded


def files(pattern: str) -> pytest.MarkDecorator:
    """Run a test with each file of that pattern, from every release, as its argument ``file``."""
    found = [file for release in RELEASES for file in sorted(release.glob(pattern))]
    assert found, f"no release has a file {pattern}"
    cases = [pytest.param(file, marks=_choose_marks(file)) for file in found]
    return pytest.mark.parametrize("file", cases, ids=lambda file: str(file.relative_to(HERE)))


def _choose_marks(file: Path) -> list[pytest.MarkDecorator]:
    """Runs with torch are slow, so those of unsupported releases are left to `make test-torch`."""
    if "torch" not in file.name:
        return []
    is_supported = any(map(file.is_relative_to, SUPPORTED))
    return [pytest.mark.frameworks, pytest.mark.essential] if is_supported else [pytest.mark.frameworks]


def each() -> pytest.MarkDecorator:
    """Run a test once for every supported release, with its folder as the argument ``release``."""
    return pytest.mark.parametrize("release", SUPPORTED, ids=lambda folder: folder.name)


def taken_from(release: Path, part: str, folder: Path) -> Path:
    """A folder of the repository (``runtime``, ``helm``) as it was released, taken out of the history."""
    archive = subprocess.run(["git", "archive", release.name, part], cwd=HERE.parents[1], capture_output=True)
    assert archive.returncode == 0, f"{archive.stderr.decode()}The whole history is needed: git fetch --unshallow"
    subprocess.run(["tar", "x", "-C", str(folder)], input=archive.stdout, check=True)
    if part == "runtime":
        _write_metadata(release, folder / part)
    return folder / part


def _write_metadata(release: Path, runtime: Path) -> None:
    """Gives released sources their own entry points. With them on the path, these hide those of today's package."""
    text = subprocess.check_output(["git", "show", f"{release.name}:pyproject.toml"], cwd=HERE, text=True)
    project = tomllib.loads(text)["project"]
    lines = []
    for group, entry_points in project["entry-points"].items():
        lines.append(f"[{group}]")
        lines.extend(f"{name} = {target}" for name, target in entry_points.items())
    metadata = runtime / f"umbel-{project['version']}.dist-info"
    metadata.mkdir(exist_ok=True)
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: umbel\nVersion: {project['version']}\n")
    (metadata / "entry_points.txt").write_text("\n".join(lines))


def extract(file: Path, folder: Path) -> None:
    # The module tarfile has no filters in Debian 12's Python, and warns without one in later versions.
    subprocess.run(["tar", "--extract", "--no-same-owner", "--file", file, "--directory", folder], check=True)


def unpacked(file: Path, folder: Path) -> Path:
    """The directory of the run. What it knows of its job's folder is where that lies now."""
    extract(file, folder)
    for facts in (folder / "run/run.json", *folder.glob("run/simulation.yaml")):
        facts.write_text(facts.read_text().replace("JOB", str(folder / "job")))
    return folder / "run"


def evaluations(history: Path) -> list[dict[str, float]]:
    """Returns the published metrics of each round's evaluation."""
    return [json.loads(line)["evaluate"] for line in history.read_text().splitlines()]


def kept(given: Any, read: Any) -> bool:
    """Whether all that was given is among what was read, which may have more fields."""
    if isinstance(given, Mapping):
        return isinstance(read, Mapping) and all(key in read and kept(given[key], read[key]) for key in given)
    if isinstance(given, list):
        return len(given) == len(read) and all(map(kept, given, read, strict=True))
    return bool(given == read)
