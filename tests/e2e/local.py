"""`umbel run` and `umbel simulate` as backends."""

import json
import re
import shutil
import signal
from collections.abc import Sequence
from pathlib import Path

import yaml
from process.harness import Processes, Run

from .backend import CODE, PATIENCE, Backend, Ending, fetch, result_in
from .table import SILOS, Object


class LocalRun(Backend):
    command = "run"

    def __init__(self, processes: Processes, folder: Path, silos: Sequence[str] = SILOS) -> None:
        self.silos = silos
        self.data = folder / "data"
        self.job = shutil.copytree(CODE, folder / "job")
        self.run = Run(processes, folder)

    def start(self, manifest: Object) -> None:
        (self.job / "job.yaml").write_text(yaml.safe_dump(manifest))
        self._start("job.yaml", f"--out={self.run.path}", *(f"--data={silo}={self.data / silo}" for silo in self.silos))

    def _start(self, *words: str) -> None:
        self.run.process = self.run.processes.start([self.command, *words], output=self.run.output, cwd=self.job)

    def ending(self) -> Ending:
        assert self.run.wait(PATIENCE) in (0, 1), self.story()
        facts = json.loads((self.run.path / "run.json").read_text())
        warnings = re.findall(r"^warning: (.*)", self.run.said(), re.MULTILINE)
        warnings += re.findall(r"^.* lacked a late silo.*", self.run.said(), re.MULTILINE)
        warnings += [warning for warning in facts["warnings"] if "lacked a silo" in warning]
        result = result_in(self.run.path / "result.json") or result_in(self.run.path / "model.safetensors")
        initial = self.run.path / "server/state/initial.jsonl"
        initial_loss = json.loads(initial.read_text())["evaluate"]["loss"] if initial.exists() else None
        return Ending(facts["outcome"], facts["reason"].partition(":")[0], warnings, result, initial_loss)

    def fetch_files(self, silo: str) -> Path:
        return self.run.path / "silos" / silo / "state/umbel-work"

    def signal_client(self, silo: str, number: signal.Signals) -> None:
        self.run.client(silo).send_signal(number)

    def kill_server(self) -> None:
        self.run.server().kill()

    def server_metrics(self) -> str:
        return fetch(f"{self.run.endpoints['http']}/metrics")

    def story(self) -> str:
        return "\n".join([self.run.said(), self.run.server_log()[-2000:], self.run.client_log(self.silos[-1])[-2000:]])


class Simulation(LocalRun):
    command = "simulate"

    def slow_down_last_silo(self) -> None:
        (self.job / "devices.csv").write_text("seconds\n1\n1\n1\n1000\n")
        (self.job / "simulation.yaml").write_text("device: {trace: devices.csv}\n")

    def kill_server(self) -> None:
        assert self.run.process is not None
        self.run.process.kill()
        self.run.process.wait()
        self._start(f"--resume={self.run.path}")
