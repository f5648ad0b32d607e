"""`umbel.run` in a script that has its own client in it, and in a notebook."""

import json
import signal
from pathlib import Path

import pytest

from .harness import APP, PATIENCE, Run, wait_for

pytestmark = pytest.mark.process

SCRIPT = """
import json
import numpy as np
import umbel

class Mean(umbel.Client):
    def initial(self, ctx):
        return {"mean": np.zeros(2)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        return umbel.Update({"mean": parameters["mean"] + int(ctx.silo[-1])})

    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(20, {"loss": float(parameters["mean"][0])})

app = Mean()

if __name__ == "__main__":
    run = umbel.run(umbel.Job("train:app", rounds=2), out="run")
    losses = [row["loss"] for row in run.history]
    print(json.dumps([run.outcome, losses, run.model["mean"].tolist(), run.report.exists()]))
"""

# The main thread of a notebook has an event loop that runs.
NOTEBOOK = """
import asyncio
import json
import umbel

async def cell():
    run = umbel.run(umbel.Job("controlled:app", config={"size": 8}, rounds=3), out="run")
    print(json.dumps([run.outcome, [row["round"] for row in run.history], sorted(run.model), run.report.exists()]))

asyncio.run(cell())
"""


def start(run: Run, name: str, text: str) -> None:
    """Start the script in the folder of the run."""
    folder = run.path.parent
    (folder / name).write_text(text)
    control = {"UMBEL_TEST_CONTROL": str(run.control.folder)}
    run.process = run.processes.start([], program=[folder / name], environment=control, output=run.output, cwd=folder)


def printed(run: Run) -> list[object]:
    """Returns what the last line of the output holds."""
    return list(json.loads(run.said().splitlines()[-1]))


def test_a_script_trains_its_own_client(run: Run) -> None:
    start(run, "train.py", SCRIPT)
    seen: set[int] = set()

    def ended() -> bool:
        seen.update(process.pid for process in run.processes.family())
        return run.process is not None and run.process.poll() is not None

    wait_for(ended, "the script to end", 2 * PATIENCE)
    assert run.wait() == 0, run.said() + run.server_log()
    assert printed(run) == ["Complete", [2.0, 4.0], [4.0, 4.0], True]
    assert len(seen) >= 5, "a script, a server and three clients"
    assert not run.processes.family()


def test_ctrl_c_in_a_notebook_gives_the_rounds_so_far(run: Run, tmp_path: Path) -> None:
    (tmp_path / "controlled.py").write_text((APP / "controlled.py").read_text())
    run.control.order("fit.2.silo-1", "hold")  # without it the round has no quorum
    start(run, "notebook.py", NOTEBOOK)
    run.control.await_all(["silo-1", "silo-2", "silo-3"], "fit", 2)
    assert run.processes.family()
    run.signal(signal.SIGINT)
    assert run.wait() == 0, run.said() + run.server_log()
    assert printed(run) == ["Stopped", [1], ["norm.count", "norm.mean", "weight"], True]
    assert not run.processes.family()
