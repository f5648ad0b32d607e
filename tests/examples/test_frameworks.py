"""The example of each framework trains alone and in a job: as a script, or as a client beside its plain script."""

import difflib
import shutil
import sys
from pathlib import Path

import pytest
import yaml
from example_jobs.running import EXAMPLES, complete, execute, with_silos

pytestmark = pytest.mark.process

LIMIT = 20
FOLDER = EXAMPLES / "frameworks"
PLAIN, HEAVY = ("numpy", "sklearn"), ("torch", "jax", "keras")
frameworks = pytest.mark.parametrize(
    "framework", [*PLAIN, *(pytest.param(name, marks=pytest.mark.frameworks) for name in HEAVY)]
)


def added(before: Path, after: Path) -> list[str]:
    lines = difflib.unified_diff(before.read_text().splitlines(), after.read_text().splitlines(), n=0, lineterm="")
    return [line[1:] for line in lines if line.startswith("+") and not line.startswith("+++")]


def test_there_is_an_example_for_each() -> None:
    assert {folder.name for folder in FOLDER.iterdir() if folder.is_dir()} == {*PLAIN, *HEAVY}


@pytest.mark.parametrize("framework", PLAIN)
def test_fewer_than_twenty_lines_are_added(framework: str) -> None:
    lines = added(FOLDER / framework / "train.py", FOLDER / framework / "client.py")
    assert 0 < len(lines) < LIMIT, "\n".join(lines)


@frameworks
def test_the_script_trains_alone(framework: str, tmp_path: Path) -> None:
    code, said = execute([sys.executable, FOLDER / framework / "train.py"], tmp_path)
    assert code == 0, said
    assert said.splitlines()[-1].startswith("10 "), "ten epochs, each with what it measured"


def test_the_jobs_differ_only_in_their_names() -> None:
    jobs = {name: yaml.safe_load((FOLDER / name / "job.yaml").read_text()) for name in (*PLAIN, *HEAVY)}
    assert [job.pop("metadata") for job in jobs.values()] == [{"name": f"digits-{name}"} for name in jobs]
    assert jobs["numpy"] == jobs["sklearn"]
    assert jobs["torch"] == jobs["jax"] == jobs["keras"]


@frameworks
def test_the_job_runs_to_complete(framework: str, tmp_path: Path) -> None:
    """Only NumPy's job has its three silos, since each silo spends more time on the import of its framework than on its
    training. The server makes the first model in another process, so two have to agree on the names in it."""
    job = shutil.copytree(FOLDER / framework, tmp_path / "job") / "job.yaml"
    if framework != "numpy":
        with_silos(job, "digits-1-of-3")
    run = complete(job, tmp_path / "run")
    assert len(run.committed) == (5 if framework in PLAIN else 10)
    assert run.accuracy[-1] > max(0.6, run.accuracy[0])
