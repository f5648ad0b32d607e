"""Real servers for the successive jobs of a pool, on loopback and without a hub."""

import itertools
import json
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cluster.scrape import Scrape
from manifests import job_manifest
from process.harness import wait_for
from umbel_cluster.ports import free_port

from umbel.wire import pki

from .fleet import PATIENCE, RunningJob
from .mixed import EXAMPLE, NAME


class Servers:
    """Runs one `umbel server` after the other, at one address and with one certificate."""

    def __init__(self, folder: Path, code: Path = EXAMPLE) -> None:
        self._code = code
        self._folder = folder
        self._url = f"https://127.0.0.1:{free_port()}"
        self._metrics = f"127.0.0.1:{free_port()}"
        self._uids = (f"job-{number}" for number in itertools.count(1))
        authority = pki.Authority.create(folder / "ca")
        authority.issue(folder / "server", pki.server_id("umbel.local", "default", "c-client"), [NAME])
        authority.issue(folder / "phones", pki.pool_id("umbel.local", "phones"))
        self.device_options = ("--server", self._url, "--server-name", NAME, "--tls", folder / "phones")

    @contextmanager
    def run(self, spec: dict[str, Any]) -> Iterator[RunningJob]:
        uid = next(self._uids)
        manifest, state = self._folder / f"{uid}.yaml", self._folder / uid
        pool = {"handoverSeconds": 3600} | spec["pool"]  # without a hub there is no handover by default
        manifest.write_text(json.dumps(job_manifest("c-client", spec | {"pool": pool})))
        command = [
            *(sys.executable, "-m", "umbel", "server", "--job", manifest, "--path", self._code, "--state", state),
            *("--uid", uid, "--tls", self._folder / "server", "--listen", self._url, "--http", self._metrics),
            *("--admin", "127.0.0.1:0", "--endpoints", self._folder / f"{uid}.json"),
        ]

        def read_output() -> bytes | None:
            output = Path(spec["model"]["output"]["uri"].removeprefix("file://"))
            return output.read_bytes() if output.exists() else None

        with subprocess.Popen(list(map(str, command))) as server:
            try:
                wait_for(lambda: (self._folder / f"{uid}.json").exists() or server.poll(), "the server", PATIENCE)
                assert server.poll() is None
                yield RunningJob(lambda: count_committed_rounds(state), read_output)
            finally:
                server.terminate()

    def wait_until_connected(self, count: int) -> None:
        def connected() -> float:
            with urllib.request.urlopen(f"http://{self._metrics}/metrics") as answer:
                return Scrape(answer.read().decode()).value("fl_devices", state="connected")

        wait_for(lambda: connected() == count, f"{count} connected devices", PATIENCE)


def count_committed_rounds(state: Path) -> int:
    history = state / "history.jsonl"
    lines = history.read_text().split("\n")[:-1] if history.exists() else []
    return sum(json.loads(line)["outcome"] == "Committed" for line in lines)
