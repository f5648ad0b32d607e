"""A manifest that `kubectl create` names, as a CronJob needs it, is also one for the local commands."""

from pathlib import Path
from typing import Any

import pytest
import yaml
from unit.simulation.experiment import client, manifest, simulate

from umbel.cli import main
from umbel.job import JobError, parse

EXAMPLE = Path(__file__).parents[3] / "examples/synthetic/job.yaml"


def named(**metadata: Any) -> dict[str, Any]:
    return {**yaml.safe_load(EXAMPLE.read_text()), "metadata": metadata}


@pytest.mark.parametrize(
    ("metadata", "name"),
    [
        ({"generateName": "nightly-"}, "nightly"),
        ({"generateName": "n" * 35, "name": None}, "n" * 35),
        ({"generateName": "nightly-", "name": "nightly-x7k2p"}, "nightly-x7k2p"),  # as a cluster returns it
    ],
)
def test_the_name(metadata: dict[str, Any], name: str) -> None:
    assert parse(named(**metadata)).metadata.name == name


@pytest.mark.parametrize("start", ["n" * 36, "Nightly-", "a.b-", "-", "", 7])
def test_a_start_that_a_cluster_would_refuse(start: object) -> None:
    with pytest.raises(JobError, match=r"^metadata: has a generateName that is not a valid .* use at most 35 "):
        parse(named(generateName=start))


def test_a_simulation_of_it_can_be_reported(tmp_path: Path) -> None:
    client(tmp_path)
    job = manifest(tmp_path)
    job.write_text(yaml.safe_dump({**yaml.safe_load(job.read_text()), "metadata": {"generateName": "nightly-"}}))
    run = simulate(job)
    assert (run.outcome, main.run(["report", str(run.path)])) == ("Complete", 0)
    assert "nightly" in (run.path / "report.html").read_text()
