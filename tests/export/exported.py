"""Writes jobs for these tests, and loads an exported folder as its card says."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import umbel

SMALL = {"minCohort": 1, "allowSmallCohort": True, "minExamples": 1}


def write_job(folder: Path, code: str, **spec: Any) -> Path:
    """The code is a client if it defines ``app``, and otherwise a script."""
    folder.mkdir(exist_ok=True)
    (folder / "trained.py").write_text(code)
    app = {"client": "trained:app"} if "\napp = " in code else {"script": "trained.py"}
    job = umbel.Job(**{**app, "silos": ["uppsala"], "privacy": SMALL, "rounds": 2, "seed": 0, **spec})
    (folder / "job.yaml").write_text(job.yaml())
    return folder


def evaluate_without_umbel(folder: Path, expression: str, before: str = "") -> Any:
    """Runs the card's lines in a process that cannot import Umbel or the job's code, and returns a value."""
    lines = (folder / "README.md").read_text("utf-8").partition("```python\n")[2].partition("```")[0]
    program = ["import json, sys", "sys.modules['umbel'] = None", before, lines, f"print(json.dumps({expression}))"]
    ended = subprocess.run([sys.executable, "-c", "\n".join(program)], cwd=folder, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    return json.loads(ended.stdout.splitlines()[-1])


def metric_on_card(folder: Path, name: str) -> float:
    card = (folder / "README.md").read_text("utf-8")
    return float(card.partition(f"\n| {name} | ")[2].partition(" ")[0])
