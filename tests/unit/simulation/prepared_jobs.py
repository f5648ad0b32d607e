"""A simulated job with a preparation, and its tables."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from safetensors.numpy import load_file

import umbel

SILOS = ["north", "south", "west"]
DATA = {"features": ["age", "time"], "classes": ["well", "ill"]}
USUAL = {"scaling": True, "classCounts": "outcome"}
CLIENT = """
import json
import numpy as np
import umbel

class Sized(umbel.Client):
    "The model has a weight for each character of the result, and each silo adds that number to all of them."
    def initial(self, ctx):
        return {"w": np.zeros(len(json.dumps(ctx.data.prepared)))}
    def num_examples(self, ctx):
        return 20
    def fit(self, parameters, ctx):
        assert not ctx.config
        return umbel.Update({"w": parameters["w"] + len(json.dumps(ctx.data.prepared))})

class Lines:
    @umbel.question
    def lines(self, ctx):
        return {"lines": len(ctx.dataset.path.read_text().splitlines())}

def count(silos, ctx):
    return silos.sum("lines")

def large(silos, ctx):
    return {"zeros": np.zeros(40_000)}

app, questions = Sized(), Lines()
"""


def tables(folder: Path) -> pd.DataFrame:
    """Writes the silos' tables, and returns all rows. `time` has a tiny spread for its mean, and west no `ill`."""
    draw, parts = np.random.default_rng(0), []
    for number, silo in enumerate(SILOS):
        rows = 30 + 10 * number
        table = pd.DataFrame({"age": draw.normal(50 + 9 * number, 8, rows), "time": draw.normal(2e9, 1, rows)})
        table["outcome"] = np.where((np.arange(rows) < 9) & (silo != "west"), "ill", "well")
        table.loc[:3, "age"] = np.nan
        table[list(table)[:: -1 if silo == "west" else 1]].to_csv(folder / f"{silo}.csv", index=False)
        parts.append(table)
    return pd.concat(parts)


def manifest(folder: Path, prepare: dict[str, Any] | None, **more: Any) -> Path:
    (folder / "sized.py").write_text(CLIENT)
    spec = {"app": {"client": "sized:app"}, "data": DATA, "prepare": prepare, "rounds": {"total": 2}}
    spec |= {"evaluation": {"everyRounds": 0}, "silos": [{"name": name, "dataset": name} for name in SILOS], **more}
    body = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "j"}, "spec": spec}
    (folder / "job.yaml").write_text(json.dumps(body))
    return folder / "job.yaml"


def paths(folder: Path) -> dict[str, Any]:
    return {silo: folder / f"{silo}.csv" for silo in SILOS}


def simulated(folder: Path, prepare: dict[str, Any] | None, out: str = "out", **more: Any) -> Path:
    run = umbel.simulate(manifest(folder, prepare, **more), data=paths(folder), out=folder / out, quiet=True)
    assert run.outcome == "Complete"
    return run.path / "model.safetensors"


def result_in(model: Path) -> dict[str, Any]:
    """Also checks that the server and all silos had this result."""
    result = umbel.read_names(model).prepared
    size = len(json.dumps(result))
    assert load_file(model)["w"].tolist() == [2 * size] * size
    return result
