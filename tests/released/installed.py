"""An earlier release as a program sees it, and a job whose result shows that every round was trained once."""

import os
import tomllib
from pathlib import Path

from .releases import HERE, taken_from

UNSUPPORTED = HERE / "547be614"  # 0.10.0
# Each round adds 1 to the model. While the file `hold` exists, round 3 does not end.
CLIENT = """
import pathlib, time
import numpy as np
import umbel

HOLD = pathlib.Path(__file__).with_name("hold")

class App(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1, np.float32)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        while ctx.round == 3 and HOLD.exists():
            time.sleep(0.1)
        parameters["w"] += 1
        return umbel.Update(parameters)

app = App()
"""


def python_path_of(release: Path, folder: Path) -> str:
    """Returns the PYTHONPATH under which both packages have the code and the version of the release."""
    folder.mkdir(exist_ok=True)
    runtime, operator = (taken_from(release, part, folder) for part in ("runtime", "operator"))
    project = tomllib.loads((operator / "pyproject.toml").read_text())["project"]
    metadata = operator / f"umbel_operator-{project['version']}.dist-info"
    metadata.mkdir(exist_ok=True)
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: umbel-operator\nVersion: {project['version']}\n")
    commands = (f"{name} = {target}" for name, target in project["entry-points"]["umbel.commands"].items())
    (metadata / "entry_points.txt").write_text("\n".join(["[umbel.commands]", *commands]))
    return os.pathsep.join(map(str, (runtime, operator)))
