"""``python -m umbel.images.requirements FOLDER``: installs what a job needs, while its image is built."""

import os
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

from umbel.errors import CliError

EXTRAS = "UMBEL_EXTRAS"  # an argument of the build: extras of the package umbel, between commas
# With SOURCE_DATE_EPOCH, a .pyc file holds its source's hash instead of the installation time, so an unchanged package
# has unchanged files. The date is in 1980, because a wheel that pip builds cannot store an earlier one.
REPRODUCIBLE = {"SOURCE_DATE_EPOCH": "315619200", "PYTHONHASHSEED": "0"}
NO_NETWORK = "if the build's containers have no network access, use --build-option=--network=host"


def of(folder: Path) -> list[str]:
    """Returns the arguments of `pip install` in ``folder``; none if the job needs nothing. Raises CliError."""
    if (folder / "requirements.txt").is_file():
        return ["--requirement", "requirements.txt"]
    if not (folder / "pyproject.toml").is_file():
        return []
    try:
        content = tomllib.loads((folder / "pyproject.toml").read_text("utf-8"))
    except ValueError as error:
        raise CliError(f"pyproject.toml: {error}; correct it") from None
    project = content.get("project", {})
    poetry = content.get("tool", {}).get("poetry", {})
    if "dependencies" not in project and "dependencies" in (*project.get("dynamic", ()), *poetry):
        raise CliError("pyproject.toml: project.dependencies is missing; export your dependencies to requirements.txt")
    return list(project.get("dependencies", ()))


def install(folder: Path) -> int:
    """Prefers the versions that Umbel is tested with. Returns the exit code of pip."""
    wanted = of(folder)
    extras = os.environ.get(EXTRAS, "")
    if not (wanted or extras):
        return 0
    own = f"umbel[{extras}]=={metadata.version('umbel')}"  # is installed; so pip respects its requirements
    pip = [sys.executable, "-m", "pip", "install", "--no-cache-dir", "--disable-pip-version-check", own, *wanted]
    environment = {**REPRODUCIBLE, **os.environ}
    if subprocess.call(pip, cwd=folder, env=environment) == 0:
        return 0
    print("trying again, with versions other than those that Umbel is tested with", file=sys.stderr)
    return subprocess.call(pip, cwd=folder, env={**environment, "PIP_CONSTRAINT": ""})


if __name__ == "__main__":
    try:
        if install(Path(sys.argv[1])):
            remedy = f"correct their names or versions; {NO_NETWORK}"
            sys.exit(f"umbel: pip cannot install the job's packages, see above; {remedy}")
    except CliError as fault:
        sys.exit(f"umbel: {fault}")
