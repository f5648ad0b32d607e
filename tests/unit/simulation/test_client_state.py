"""What a virtual client keeps between calls, and what a simulation keeps of its run."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import load_file

import umbel
from umbel.errors import CliError
from umbel.job import Evaluation, Model
from umbel.sdk.seeding import seed_globals
from umbel.simulation.executors.machines import Machines

from .histories import history
from .stage import example, plan, run
from .stateful_client import ALL, client

SILOS = {"population": None, "cohort": 5}
COUNTER = "self.calls = step = getattr(self, 'calls', 0) + 1"
IN_FILE = "(ctx.state_dir / str(ctx.round)).touch(); step = len(list(ctx.state_dir.iterdir()))"


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.parametrize(("fit", "said"), [(COUNTER, "stores state on its object"), (IN_FILE, "writes to ctx")])
def test_state_that_would_be_lost_is_refused(tmp_path: Path, fit: str, said: str, workers: int) -> None:
    with pytest.raises(CliError, match=f"simulation.yaml: clientState: the client {said}"):
        run(tmp_path, plan(), client(fit), machines=Machines(workers))
    assert not (tmp_path / "run/server/state/history.jsonl").exists()


@pytest.mark.parametrize(
    ("fit", "given", "result"),
    [
        (COUNTER, SILOS, 1 + 2 + 3),
        (IN_FILE, SILOS, 1 + 2 + 3),
        (IN_FILE, {**ALL, "clientState": {"folders": True}}, 1 + 2 + 3),
        (COUNTER, {**ALL, "clientState": {"check": False}}, 3),
        ("self.data = step = getattr(self, 'data', None) or 1", ALL, 3),
        ("step = 1 + np.random.default_rng().random() / 100", ALL, pytest.approx(3, abs=0.04)),
    ],
    ids=["object of a silo", "folder of a silo", "folders", "unchecked", "cache", "never alike"],
)
def test_other_clients_train(tmp_path: Path, fit: str, given: dict[str, Any], result: float) -> None:
    made, _ = run(tmp_path, plan(**given), client(fit))
    assert load_file(made.model)["w"].item() == result


def test_data_that_were_split_at_random_are_the_same_in_every_call(tmp_path: Path) -> None:
    """Otherwise a client would evaluate on examples that it has trained on."""
    of = plan(**ALL)
    made, _ = run(tmp_path, of, client("step = self.split", "self.split = np.random.random()", "self.split"))
    drawn = []
    for number in range(12):
        seed_globals(of.job.spec.seed, 0, of.name(number))
        drawn.append(np.random.random())
    assert load_file(made.model)["w"].item() == pytest.approx(3 * np.mean(drawn))
    assert history(made)[-1]["evaluate"]["loss"] == pytest.approx(np.mean(drawn), abs=1e-3)


@pytest.mark.parametrize(("given", "workers"), [(ALL, 1), (ALL, 2), (SILOS, 1)])
def test_the_report_names_versions_and_partition(tmp_path: Path, given: dict[str, Any], workers: int) -> None:
    other, own = (umbel.partition.iid(range(99), 12, seed=seed).digest[:16] for seed in (1, 2))
    code = client("step = 1", "umbel.partition.iid(range(99), 12, seed=2)")
    made, _ = run(tmp_path, plan(**given), code, machines=Machines(workers))
    report = made.report.read_text()
    assert f"<dd>{own}</dd>" in report
    assert other not in report
    assert f"numpy {np.__version__}" in report


@pytest.mark.parametrize("mode", ["Synchronous", "Buffered"])
def test_the_best_model_is_kept_beside_the_last(tmp_path: Path, mode: str) -> None:
    rounds = {"mode": mode, "over_selection": 1.0}
    job = example(model=Model(keep={"metric": "loss"}), evaluation=Evaluation(everyRounds=1), rounds=rounds)
    made, ended = run(tmp_path, plan(job), client("step = 1", loss="abs(parameters['w'] - 2)"))
    assert [load_file(path)["w"].item() for path in (made.best, made.model)] == [2, 3]
    assert ended.best == "round 2, loss 0"
