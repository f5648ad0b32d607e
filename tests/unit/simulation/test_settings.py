"""The settings of a simulation, and their error messages of one line."""

from pathlib import Path
from typing import Any

import pytest

from umbel.job import JobError
from umbel.simulation.settings import prepare, read

from .stage import EXAMPLE, example

BESIDE = {"population": 1000, "cohort": 10, "dataset": "part-{client}-of-{population}"}


def test_the_manifests_silos_are_the_population_unless_one_is_given() -> None:
    plan = prepare(example(), {}, {})
    assert [plan.name(number) for number in range(plan.population)] == [f"silo-{n}" for n in range(1, 6)]
    assert plan.dataset_of("silo-4") == "synthetic-4"
    assert (plan.job.spec.rounds.updates, plan.job.spec.rounds.quorum) == (5, 4)


def test_a_population_is_numbered() -> None:
    plan = prepare(example(), BESIDE, {"seed": 9})
    assert plan.dataset_of(plan.name(16)) == "part-17-of-1000"
    assert (plan.job.spec.rounds.updates, plan.job.spec.rounds.quorum, plan.job.spec.seed) == (10, 7, 9)


@pytest.mark.parametrize(
    ("given", "line"),
    [
        ({"population": 9}, "--population: 9 is less than cohort (10); raise it, or lower the cohort"),
        ({"cohort": 1001}, "simulation.yaml: population: 1000 is less than cohort (1001); "),
        ({"cohort": 2}, "--cohort: 2 is less than spec.privacy.minCohort (3); use at least 3"),
        ({"evaluators": 5000}, "--evaluators: 5000 is more than population (1000); use at most 1000"),
        (
            {"dataset": "digits"},
            "--dataset: has no {client}; set it to a pattern for the clients' datasets, like part-{client}",
        ),
        ({"population": 0}, "--population: 0 is less than 1; use at least 1"),
        ({"device": {"speed": 3}}, "--device.speed: unknown field; "),
        ({"device": {"dropOut": 1}}, "--device.dropOut: 1 is not less than 1; use less than 1"),
        ({"device": {"eligible": [0.5]}}, "--device.eligible: has 1 entries; specify at least 24"),
        ({"device": {"eligible": [0.005] * 24}}, "--device.eligible: at most 5 clients are eligible at a time, and "),
        ({"populaton": 5}, "--populaton: unknown field; did you mean population?"),
    ],
)
def test_an_invalid_setting_gives_one_line(given: dict[str, Any], line: str) -> None:
    with pytest.raises(JobError) as caught:
        prepare(example(), BESIDE, given)
    (said,) = str(caught.value).splitlines()
    assert said.startswith(line)


def test_an_unsupported_field_gives_one_line() -> None:
    job = example(rounds={"selection": "ByExamples"})
    with pytest.raises(JobError, match=r"^spec\.rounds\.selection: ByExamples needs .* 15,000,000; .* 100,000"):
        prepare(job, read(EXAMPLE), {})


def test_the_file_is_read_as_a_manifest_is(tmp_path: Path) -> None:
    assert read(tmp_path) == {}
    assert read(EXAMPLE)["population"] == 15_000_000
    (tmp_path / "simulation.yaml").write_text("population: 1e6\n")
    assert read(tmp_path) == {"population": 1_000_000}
    (tmp_path / "simulation.yaml").write_text("- 5\n")
    with pytest.raises(JobError, match=r"simulation\.yaml: is a list; write a mapping"):
        read(tmp_path)
