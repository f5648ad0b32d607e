"""Runs one container as a process. This machine's programs and this checkout stand in for every image."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from umbel_cluster.processes import mortal, until
from umbel_cluster.tools import CHECKOUT, installed

Object = dict[str, Any]
Mounts = dict[str, tuple[Path, bool]]  # for each path in the container: its source, and whether it is read-only

SYSTEM = (
    *("/usr", "/bin", "/sbin", "/lib", "/lib64", "/sys"),
    *("/etc/alternatives", "/etc/ld.so.cache", "/etc/nsswitch.conf", "/etc/passwd", "/etc/group", "/etc/ssl"),
    *("/dev/null", "/dev/zero", "/dev/random", "/dev/urandom"),
)
# What Umbel's images set. The job's code is in /app.
IMAGE_VARIABLES = {
    "PATH": f"{Path(sys.executable).parent}:/usr/local/bin:/usr/bin:/bin",
    "PYTHONPATH": "/app",
    "PYTHONUNBUFFERED": "1",
    "HOME": "/tmp",
}
TERMINATION_LOG = "/dev/termination-log"


def now() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def _image_mounts() -> Mounts:
    system = {path: (Path(path), True) for path in (*SYSTEM, sys.base_prefix) if Path(path).exists()}
    return system | {path: (Path(path), False) for path in (str(CHECKOUT), sys.prefix)}  # Python caches its bytecode


class Container:
    """A started container. It dies with the thread that has started it.

    Args:
        folder: Receives its log and its termination message.
    """

    def __init__(self, folder: Path, command: list[str], variables: Mapping[str, str], mounts: Mounts) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.log = folder / "log"
        self.environment = IMAGE_VARIABLES | dict(variables)
        self.started_at = now()
        self._finished_at = ""
        self._message = folder / "termination-log"
        self._message.write_text("")
        mounts = _image_mounts() | mounts | {TERMINATION_LOG: (self._message, False)}
        settings = {"root": folder / "root", "mounts": mounts, "command": command, "environment": self.environment}
        (folder / "container.json").write_text(json.dumps(settings | {"directory": "/app"}, default=str))
        isolated = [installed("unshare"), "--mount", "--pid", "--fork", "--kill-child"]
        entrypoint = [sys.executable, "-S", "-m", f"{__package__}.entrypoint"]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                mortal([*isolated, *entrypoint, str(folder / "container.json")]),
                cwd=CHECKOUT / "hack/cluster",
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def _pid(self) -> int:
        """Returns this machine's ID of the container's first process. Raises OSError or ValueError if there is none."""
        return int(Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text())

    def _has_own_root(self) -> bool:
        try:
            return not Path(f"/proc/{self._pid()}/root").samefile("/")
        except OSError, ValueError:
            return False

    def terminate(self) -> None:
        with contextlib.suppress(OSError, ValueError):
            os.kill(self._pid(), signal.SIGTERM)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def exec_command(self, command: list[str]) -> list[str]:
        """Returns the command line that runs ``command`` in the container."""
        until(lambda: self._has_own_root() or not self.is_running, "the container's file system")
        return [installed("nsenter"), f"--target={self._pid()}", "--mount", "--pid", "--root", "--wd", "--", *command]

    def state(self) -> Object:
        """Returns the `state` for the container's status."""
        code = self._process.poll()
        if code is None:
            return {"running": {"startedAt": self.started_at}}
        self._finished_at = self._finished_at or now()
        end = {"exitCode": code if code >= 0 else 128 - code, "reason": "Error" if code else "Completed"}
        times = {"startedAt": self.started_at, "finishedAt": self._finished_at}
        return {"terminated": end | times | {"message": self._message.read_text()[-4096:]}}
