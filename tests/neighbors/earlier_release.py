"""Compares neighboring datasets with release 0.6.0, to show that these tests can fail."""

import json
import os
import subprocess
import sys
from pathlib import Path

from released import releases


def list_differences_in_0_6(module: str, datasets: list, folder: Path) -> str:
    """Runs a module of this folder as a program on two datasets, and returns what it prints."""
    runtime = releases.taken_from(releases.HERE / "53a4aca3", "runtime", folder)
    return subprocess.run(
        [sys.executable, "-m", module, folder],
        input=json.dumps(datasets),
        env={**os.environ, "PYTHONPATH": os.pathsep.join([str(runtime), str(releases.HERE.parent)])},
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    ).stdout
