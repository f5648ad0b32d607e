"""A job in a folder whose results can be computed by hand: each round moves the one weight by ``step``."""

import tempfile
from pathlib import Path
from typing import Any

import umbel
from umbel.api import Run

CLIENT = """
import numpy as np
import umbel

def number(ctx):
    return int(ctx.dataset.name.rpartition("-")[2])

{module}

class Steady(umbel.Client):
    def initial(self, ctx):
        return dict(w=np.zeros(1))
    def num_examples(self, ctx):
        return {examples}
    def fit(self, parameters, ctx):
        w = parameters["w"]
        return {fit}
    def evaluate(self, parameters, ctx):
        w = float(parameters["w"][0])
        return umbel.Evaluation({tested}, dict({metrics}))

app = Steady()
"""
USUAL = {
    "module": "",
    "examples": "20",
    "fit": 'umbel.Update(dict(w=w + ctx.config["step"]))',
    "tested": "20",
    "metrics": "loss=w",
}


def client(folder: Path, **code: str) -> None:
    """``code``: replaces parts of `USUAL`."""
    (folder / "steady.py").write_text(CLIENT.format(**USUAL | code))


def manifest(folder: Path, name: str = "job", **spec: Any) -> Path:
    """Writes a job of two rounds, and the usual client if there is none yet."""
    if not (folder / "steady.py").exists():
        client(folder)
    path = folder / f"{name}.yaml"
    path.write_text(umbel.Job("steady:app", name=name, **{"rounds": 2, "config": {"step": 1}, **spec}).yaml())
    return path


def simulate(job: Path, **settings: Any) -> Run:
    return umbel.simulate(job, **{"out": tempfile.mkdtemp(dir=job.parent), "quiet": True, **settings})
