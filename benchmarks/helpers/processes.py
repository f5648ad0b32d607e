"""Starts a server and its clients as processes with the echo workload, for the benchmarks that measure rounds."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from umbel.job import load, resolve
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.wire import pki
from umbel_operator.hub.manifests.pod import MEMORY

HELPERS = Path(__file__).parent  # a job's processes import their workload from here
ROOT = HELPERS.parents[1]
NAME = pki.server_name("bench", "default")
ONE_THREAD = {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1", "MALLOC_ARENA_MAX": "2"}
JOB = """
apiVersion: umbel.dev/v1alpha1
kind: FederatedJob
metadata: {{name: bench}}
spec:
  app:
    client: "echo:app"
    config: {{megabytes: {megabytes}, tensors: {tensors}, noise: {noise}, gradients: {gradients}}}
  rounds: {{total: {rounds}, timeoutSeconds: {timeout}, overSelection: 1}}
  evaluation: {{everyRounds: 0}}
  preflight: false
  seed: 0  # some benchmarks compare the models or the losses of two jobs
  privacy: {{minCohort: {cohort}, allowSmallCohort: true{masks}}}
  compression: {{updates: {compression}, model: {compression}}}
  strategy: {strategy}
  silos: [{silos}]
"""


@dataclass(frozen=True)
class Work:
    """What every silo echoes, and how often."""

    megabytes: int
    rounds: int
    tensors: int = 10
    timeout: int = 600
    compression: str = "None"
    masks: str = ""  # the level of secure aggregation
    gradients: bool = False
    ranks: int = 1  # of each silo
    strategy: str = "{name: FedAvg}"
    spec: Mapping[str, Any] = field(default_factory=dict)  # sections that replace those of `JOB`


def write_job(home: Path, silos: Sequence[str], work: Work) -> Path:
    listed = ", ".join(f"{{name: {s}, dataset: none}}" for s in silos)
    values = {**vars(work), "cohort": min(3, len(silos)), "silos": listed, "noise": work.compression == "Int8"}
    values["masks"] = f", secureAggregation: {work.masks}" if work.masks else ""
    manifest = yaml.safe_load(JOB.format(**values))
    manifest["spec"] |= work.spec
    (home / "job.yaml").write_text(yaml.safe_dump(manifest))
    return home / "job.yaml"


class Server:
    """One job's server, which keeps everything below ``home``. ``scheme``: selects the transport. ``runtime``: the
    folder with another version of the package `umbel`."""

    def __init__(
        self, home: Path, silos: Sequence[str], work: Work, scheme: str = "grpcs", runtime: Path | None = None
    ) -> None:
        self._home = home
        self._runtime = runtime
        self._authority = pki.Authority.create(home / "ca")
        self._authority.issue(home / "tls", pki.server_id("umbel.local", "default", "bench"), [NAME], 24)
        write_job(home, silos, work)
        self._client = load(home / "job.yaml").spec.app.reference
        self._ranks = ("--ranks", str(work.ranks)) if work.ranks > 1 else ()
        self._privacy = ("--privacy", str(home / "privacy.json")) if work.masks else ()
        if work.masks:  # as an agent writes it
            (home / "privacy.json").write_text(PrivacyFile(JobTerms.of(resolve(load(home / "job.yaml")))).text)
        self._arguments = [
            *("server", "--job", str(home / "job.yaml"), "--state", str(home / "state"), "--uid", "bench"),
            *("--listen", f"{scheme}://127.0.0.1:0", "--admin", "127.0.0.1:0", "--http", "127.0.0.1:0"),
            *("--tls", str(home / "tls"), "--endpoints", str(home / "endpoints"), "--path", str(HELPERS)),
        ]
        self.process = start(self._arguments, home / "server.log", runtime)

    def kill_and_restart(self) -> None:
        """Starts a new server at the same URL."""
        arguments = list(self._arguments)
        arguments[arguments.index("--listen") + 1] = self.url()
        self.process.kill()
        self.process.wait()
        self.process = start(arguments, self._home / "server.log", self._runtime)

    def url(self) -> str:
        """Waits until the server listens, and returns its URL."""
        while not (self._home / "endpoints").exists():
            if self.process.poll() is not None:
                raise SystemExit((self._home / "server.log").read_text())
            time.sleep(0.05)
        return str(json.loads((self._home / "endpoints").read_text())["federation"])

    def enroll(self, silo: str) -> Path:
        """Returns the silo's folder, with a certificate in tls/."""
        self._authority.issue(self._home / silo / "tls", pki.silo_id("umbel.local", silo), [], 24)
        return self._home / silo

    def client(self, silo: str, url: str) -> subprocess.Popen[bytes]:
        """Starts a silo's client that connects to ``url``."""
        home = self.enroll(silo)
        arguments = [
            *("client", "--server", url, "--server-name", NAME, "--tls", str(home / "tls"), "--silo", silo),
            *("--client", self._client, "--state", str(home / "state"), "--path", str(HELPERS), *self._privacy),
            *self._ranks,
        ]
        return start(arguments, home / "client.log", self._runtime, UMBEL_BENCHMARK_SILO=silo)

    def history(self) -> list[dict[str, Any]]:
        """The records of all rounds."""
        return [json.loads(line) for line in (self._home / "state/history.jsonl").read_text().splitlines()]


def start(arguments: Sequence[str], log: Path, runtime: Path | None = None, **more: str) -> subprocess.Popen[bytes]:
    """Starts a command of Umbel's. A server gets the allocator's settings of a real pod."""
    path = os.pathsep.join(str(it) for it in (runtime, HELPERS, os.environ.get("PYTHONPATH")) if it)
    environment = {
        **os.environ,
        "PYTHONPATH": path,
        **ONE_THREAD,
        **(MEMORY if arguments[0] == "server" else {}),
        **more,
    }
    command = [sys.executable, "-m", "umbel", *arguments]
    with log.open("wb") as errors:
        return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=errors, env=environment)
