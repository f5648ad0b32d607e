"""A silo whose administrator runs trials."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml
from agent.silos_with_agents import IMAGE, UMBEL
from commands import umbel
from e2e import datasets
from e2e.backend import CODE
from e2e.table import SILOS, Journey

from umbel_operator.agent.storage import directory
from umbel_operator.agent.values.client_records import Owner

SILO = "south"
Object = dict[str, Any]

# Each round adds 1 to both tensors, and the loss is their sum.
BODY_AND_HEAD = {
    "client": """
import numpy as np, umbel
class Counting(umbel.Client):
    def initial(self, ctx): return {"body": np.zeros(1, np.float32), "head": np.full(1, 100, np.float32)}
    def num_examples(self, ctx): return 20
    def fit(self, model, ctx): return umbel.Update({name: array + 1 for name, array in model.items()})
    def evaluate(self, model, ctx): return umbel.Evaluation(20, {"loss": float(sum(model.values())[0])})
app = Counting()
""",
    "script": """
import numpy as np
from umbel import script
model = {"body": np.zeros(1, np.float32), "head": np.full(1, 100, np.float32)}
for epoch in script.rounds(range(3), model, examples=20):
    for array in model.values():
        array += 1
    script.exchange()
    script.report(20, loss=float(sum(model.values())[0]))
""",
}


class Silo:
    """A silo that has joined no hub, with the journeys' code."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.state = folder / "state"
        self.data = folder / "data" / SILO
        datasets.write(folder / "data", SILOS)
        self.site: Object = {
            "silo": SILO,
            "policy": {"images": [IMAGE], "scripts": ["*"], "privacy": {"allowResultsBySilo": True}},
            "datasets": {SILO: {"path": str(self.data)}},
            "process": {"python": sys.executable, "appPath": [str(CODE)]},
        }

    def write(self, code: str = "client", job: str = "plain", **spec: Any) -> Path:
        manifest = Journey(code, "processes", job, "none").uninterrupted(SILOS)
        manifest["metadata"]["name"] = "study"
        manifest["spec"] |= spec
        (self.folder / "job.yaml").write_text(yaml.safe_dump(manifest))
        return self.folder / "job.yaml"

    def options(self) -> list[str]:
        (self.folder / "site.yaml").write_text(yaml.safe_dump(self.site))
        return [f"--site={self.folder}/site.yaml", f"--state-dir={self.state}"]

    def ask(self, *words: Any, fails: bool = False) -> str:
        return umbel("agent", *words, *self.options(), fails=fails)

    def start_trial(self) -> subprocess.Popen[str]:
        command = [str(UMBEL), "agent", "try", str(self.write()), "--yes", *self.options()]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def alone(self) -> dict[str, dict[str, float]]:
        return dict(json.loads((self.state / "alone/study.json").read_text())["metrics"])

    def add_client(self) -> Path:
        """Makes the folder of a client of the job, as an agent would."""
        owner = Owner("study-abc", "study", "default", "uid")
        folder = self.state / "clients" / owner.folder
        folder.parent.mkdir(parents=True)
        directory.make(folder, owner, b"")
        return folder

    def leftovers(self) -> list[Path]:
        return list((self.state / "trials").iterdir())
