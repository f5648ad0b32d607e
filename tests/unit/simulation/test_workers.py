"""Simulations in several processes give the same files as in one."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from needs import linux_only
from safetensors.numpy import load_file

from umbel.errors import CliError
from umbel.job import Strategy
from umbel.simulation.executors.machines import Machines, chosen

from .histories import KEEPING, SOMETIMES, history
from .stage import example, plan, run

DEVICE = {"seconds": 30, "spread": 1.5, "dropOut": 0.1}


@pytest.mark.parametrize(
    ("strategy", "mode"), [("FedAvg", "Synchronous"), ("SCAFFOLD", "Synchronous"), ("FedAvg", "Buffered")]
)
def test_the_number_of_workers_does_not_change_the_result(tmp_path: Path, strategy: str, mode: str) -> None:
    parameters = {"clientLearningRate": 0.02} if strategy == "SCAFFOLD" else {}
    job = example(strategy=Strategy(name=strategy, parameters=parameters), rounds={"over_selection": 1.5, "mode": mode})
    files = []
    for workers in (1, 3):
        made, ended = run(tmp_path / str(workers), plan(job, cohort=300, device=DEVICE), machines=Machines(workers))
        assert ended.outcome == "Complete"
        files.append([path.read_bytes() for path in (made.model, made.history)])
    assert files[0] == files[1]


@pytest.mark.parametrize("given", [{}, {"population": None, "cohort": 5}], ids=["numbered", "silos"])
def test_each_silo_keeps_its_object(tmp_path: Path, given: dict[str, Any]) -> None:
    made, _ = run(tmp_path / "one", plan(**given), KEEPING)
    same, ended = run(tmp_path / "two", plan(**given), KEEPING, machines=Machines(2))
    assert ended.outcome == "Complete"
    assert load_file(made.model) == load_file(same.model)


GLOBAL = """
import numpy as np, umbel

calls = 0

class Counts(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        global calls
        calls += 1
        return umbel.Update({"w": np.full(1, float(calls))})

app = Counts()
"""


def test_with_a_worker_for_each_silo_no_global_variable_is_shared(tmp_path: Path) -> None:
    job = example(rounds={"total": 2})
    job = job.model_copy(update={"spec": job.spec.model_copy(update={"silos": job.spec.silos[:3]})})
    made, ended = run(tmp_path, plan(job, population=None, cohort=3), GLOBAL, machines=Machines(3))
    assert (ended.outcome, load_file(made.model)["w"].tolist()) == ("Complete", pytest.approx([2.0]))


WRITES = """
import os, pathlib, numpy as np, umbel

class Writes(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(1)}

    def num_examples(self, ctx):
        return 20

    def fit(self, parameters, ctx):
        with open("pids.txt", "a") as file:
            print(os.getpid(), pathlib.Path("given.txt").read_text(), file=file)
        return umbel.Update({"w": parameters["w"] + 1})

app = Writes()
"""


def test_workers_read_the_same_directory_and_write_to_their_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "given.txt").write_text("given")
    made, ended = run(tmp_path / "two", plan(population=None, cohort=5), WRITES, machines=Machines(2))
    assert ended.outcome == "Complete"
    written = [set(path.read_text().splitlines()) for path in made.path.glob("workers/*/umbel-work/pids.txt")]
    assert [len(lines) for lines in written] == [1, 1]
    assert not (tmp_path / "pids.txt").exists()


def test_exceptions_of_the_clients_are_logged(tmp_path: Path) -> None:
    made, ended = run(tmp_path, plan(cohort=30), SOMETIMES, machines=Machines(2))
    assert ended.outcome == "Complete"
    assert sum(record["declined"] for record in history(made)) > 3
    assert "no data today" in (made.path / "clients.log").read_text()


def test_an_abandoned_round_leaves_nothing_behind(tmp_path: Path) -> None:
    """Most clients are still to be trained when the quorum is lost, and the next attempt begins at once."""
    client = SOMETIMES.replace("% 4 == 0", "% 4 >= 0")
    made, ended = run(tmp_path, plan(example(rounds={"over_selection": 1.0}), cohort=200), client, machines=Machines(2))
    assert "QuorumLost" in ended.reason
    assert [record["outcome"] for record in history(made)] == ["Abandoned"] * 3


@pytest.mark.parametrize(
    ("wrong", "right", "said"),
    [
        ("return 10", "return 0", "`num_examples` returned 0 for client-"),
        ('parameters["w"] += 1', "import os; os._exit(3)", "a worker process exited while .* (exit code 3)"),
    ],
)
@linux_only
def test_a_fault_that_ends_the_simulation_gives_one_line(tmp_path: Path, wrong: str, right: str, said: str) -> None:
    with pytest.raises(CliError, match=re.escape(said).replace(r"\.\*", ".*")):
        run(tmp_path, plan(), SOMETIMES.replace(wrong, right), machines=Machines(2))
    assert not [pid for pid in os.listdir("/proc") if pid.isdigit() and _is_worker(pid)]


def _is_worker(pid: str) -> bool:
    try:
        status = Path(f"/proc/{pid}/stat").read_text()
        command = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return False
    return b"umbel.simulation.executors.worker" in command and f") {'S'} {os.getpid()} " in status


@pytest.fixture(scope="module")
def cluster() -> Iterator[str]:
    """A Dask scheduler with two workers, on loopback."""
    import distributed

    with distributed.LocalCluster(
        n_workers=2, threads_per_worker=1, host="127.0.0.1", dashboard_address="127.0.0.1:0", silence_logs=40
    ) as cluster:
        yield cluster.scheduler_address


@pytest.mark.parametrize("given", [{}, {"population": None, "cohort": 5}], ids=["numbered", "silos"])
@pytest.mark.frameworks
def test_a_dask_cluster_gives_the_same_model(tmp_path: Path, cluster: str, given: dict[str, Any]) -> None:
    made, _ = run(tmp_path / "here", plan(**given))
    same, ended = run(tmp_path / "there", plan(**given), machines=Machines(dask=cluster))
    assert ended.outcome == "Complete"
    assert made.model.read_bytes() == same.model.read_bytes()


DRAWING = """
import random
import numpy as np
import umbel

class Drawing(umbel.Client):
    def initial(self, ctx):
        return {"w": np.zeros(3, np.float32)}
    def num_examples(self, ctx):
        return random.randrange(1, 100)
    def fit(self, parameters, ctx):
        for _ in range(100):
            parameters["w"] += random.random()
        return umbel.Update(parameters)
    def evaluate(self, parameters, ctx):
        return umbel.Evaluation(1, {})

app = Drawing()
"""


@pytest.mark.frameworks
def test_dask_draws_no_random_numbers_between_those_of_the_client(tmp_path: Path, cluster: str) -> None:
    made, _ = run(tmp_path / "here", plan(cohort=60), DRAWING)
    same, _ = run(tmp_path / "there", plan(cohort=60), DRAWING, machines=Machines(dask=cluster))
    assert made.model.read_bytes() == same.model.read_bytes()


@pytest.mark.frameworks
def test_a_large_model_is_sent_to_dask_once(tmp_path: Path, cluster: str) -> None:
    client = DRAWING.replace("np.zeros(3,", "np.zeros(50_000,")
    made, _ = run(tmp_path / "here", plan(), client)
    same, _ = run(tmp_path / "there", plan(), client, machines=Machines(dask=cluster))
    assert made.model.read_bytes() == same.model.read_bytes()


@pytest.mark.frameworks
def test_a_fault_on_a_dask_worker_gives_one_line(tmp_path: Path, cluster: str) -> None:
    with pytest.raises(CliError, match="`num_examples` returned 0 for client-"):
        run(tmp_path, plan(), SOMETIMES.replace("return 10", "return 0"), machines=Machines(dask=cluster))


@pytest.mark.parametrize(
    ("workers", "engine", "said"),
    [
        (
            1,
            "ray://host:1",
            "'ray://host:1' is not a valid Dask scheduler address; use a value like dask://host:8786",
        ),
        (2, "dask://host:1", "the cluster has its own workers; omit --workers, or omit --engine"),
    ],
)
def test_an_invalid_engine_gives_one_line(workers: int, engine: str, said: str) -> None:
    with pytest.raises(ValueError, match=re.escape(said)):
        chosen(workers, engine)
