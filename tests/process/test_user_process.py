"""The user's code in a process of its own: ordinary scripts work there, and its death costs a task, not the client."""

import shutil
from pathlib import Path

import pytest

from .harness import Run, manifest, wait_for

pytestmark = pytest.mark.process

SCRIPTED = Path(__file__).parents[1] / "cluster/troubled/scripted.py"
SILOS = ("silo-1", "silo-2", "silo-3", "silo-4")


def test_code_behaves_as_in_its_own_script(run: Run) -> None:
    """Covers worker processes with every start method, signal handlers, an event loop, logging, and `sys.exit`."""
    shutil.copy(SCRIPTED, run.job.parent)
    run.start(manifest(SILOS, app={"client": "scripted:app"}, rounds={"total": 1, "timeoutSeconds": 120}, metrics=[]))
    run.complete()
    record = run.history()[0]
    assert (record["full"], record["declined"]) == (4, 0), run.client_log("silo-1")
    assert "loss 4" in run.said()
    assert "own format: trained" in run.client_log("silo-1")
    assert "SystemExit: enough" in run.client_log("silo-3")


def test_code_that_always_crashes_fails_its_silo(run: Run) -> None:
    """Each round waits until all silos are there, so the fifth one ends with the fifth death."""
    run.control.order("fit.silo-4", "crash")
    run.control.order("fit.5.silo-1", "hold")
    rounds = {"total": 5, "quorum": 3, "gatherSeconds": 600, "timeoutSeconds": 600}
    run.start(manifest(SILOS, rounds=rounds, evaluation={"everyRounds": 0}), launcher={"UMBEL_TEST_GONE": "1"})
    wait_for(lambda: "silo-4 is Failed" in run.said(), "silo-4 to be given up")
    run.control.end("fit.5.silo-1")
    run.complete()
    assert (
        "the process of the client's code died 5 times in a row; the last process was killed by SIGSEGV" in run.said()
    )


LOADING = """
import torch
from torch.utils.data import DataLoader
import umbel

def train(model, batches):
    for numbers in batches:
        model.weight.data += numbers.sum()

def evaluate(model, batches):
    return {"loss": model.weight.item() / sum(len(numbers) for numbers in batches)}

def examples(ctx):
    numbers = torch.ones(100, 1)
    lasting = DataLoader(numbers, 10, shuffle=True, num_workers=2, persistent_workers=True)
    return lasting, DataLoader(numbers, 50, num_workers=1)

app = umbel.torch.federate(lambda: torch.nn.ParameterDict({"weight": torch.zeros(1)}), train, evaluate, examples)
"""


@pytest.mark.frameworks
def test_loaders_of_torch_have_workers(run: Run) -> None:
    """Some stay from round to round, and others are forked for each evaluation."""
    (run.job.parent / "loading.py").write_text(LOADING)
    alone = {"minCohort": 1, "allowSmallCohort": True}
    run.start(manifest(SILOS[:1], app={"client": "loading:app"}, privacy=alone, metrics=[])).complete()
    assert [record["evaluate"]["loss"] for record in run.history()] == [1, 2, 3], run.client_log("silo-1")
