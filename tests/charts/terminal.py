"""A shell in which the manual's commands for `make cluster` run against a cluster of the tests."""

import os
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path

from umbel_cluster.tools import CHECKOUT, built


class Terminal:
    """``folder`` stands for the clone. ``cluster``: the name of a running cluster, which `make cluster` finds."""

    def __init__(self, folder: Path, cluster: str, environment: Mapping[str, str] = os.environ) -> None:
        for path in CHECKOUT.iterdir():
            if path.name != "runs":
                (folder / path.name).symlink_to(path)
        tools = (built("helm"), built("kubernetes"), CHECKOUT / ".venv/bin", environment["PATH"])
        self.environment = {**environment, "PATH": os.pathsep.join(map(str, tools))}
        self._folder, self._cluster, self._last = folder, cluster, ""

    def run(self, command: str) -> str:
        """Returns what the command prints. `export KUBECONFIG=…` stands for what the one before it has printed."""
        if command == "export KUBECONFIG=…":
            (self.environment["KUBECONFIG"],) = re.findall(r"^export KUBECONFIG=(.+)$", self._last, re.MULTILINE)
            return ""
        command = command.replace("--cluster dev", f"--cluster {self._cluster}")
        command = re.sub(
            r"^make cluster\b", f"make -o cluster-programs -o .venv/.test cluster NAME={self._cluster}", command
        )
        script = ["bash", "-euo", "pipefail", "-c", command]
        done = subprocess.run(script, cwd=self._folder, env=self.environment, capture_output=True, text=True)
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        self._last = done.stdout
        return done.stdout
