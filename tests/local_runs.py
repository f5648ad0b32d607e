"""Runs a job on this machine, for tests that compare its model bit for bit with that of real silos."""

import os
import subprocess
import sys
from pathlib import Path

from umbel.common.threads import ONE_THREAD


def run_locally(*arguments: str | Path) -> None:
    """Runs `umbel` with the arithmetic of a client that an agent has started.

    Such a client does not inherit OPENBLAS_CORETYPE, which selects matrix routines that round differently.
    """
    environment = {name: value for name, value in os.environ.items() if name != "OPENBLAS_CORETYPE"}
    subprocess.run([Path(sys.executable).with_name("umbel"), *arguments], check=True, env=environment | ONE_THREAD)
