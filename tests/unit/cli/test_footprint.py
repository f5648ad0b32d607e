"""Energy and CO2e: worked out by hand, from assumptions that are checked before a run begins."""

from pathlib import Path

import pytest

from umbel.aggregation.release import ReleasedMetrics
from umbel.core.round_record import RoundRecord
from umbel.job import JobError
from umbel.report import records
from umbel.report.energy.settings import GRIDS, Energy, read
from umbel.report.footprint import footprint
from umbel.runner.directory import RunDirectory

HOUR = 3600.0


def record(**changed: object) -> records.Record:
    """A round of two hours: four clients train, one of them declines and another sends nothing."""
    facts = {"round": 1, "invited": 4, "full": 2, "declined": 1, "bytesUp": 4e9, "bytesDown": 6e9}
    return records.parse({**facts, "seconds": {"train": HOUR, "evaluate": HOUR}, "clientSeconds": HOUR, **changed})


def test_energy_is_power_times_time_and_bytes() -> None:
    energy = Energy.model_validate(
        {"clientWatts": 1000, "idleWatts": 100, "serverWatts": 500, "pue": 2, "kwhPerGB": 0.5, "grid": 100}
    )
    used = footprint([record(), record()], energy)
    # In each round: 1 h of two clients together, 1 h of the one without an update, and 4 × 1 h of evaluation.
    assert used.computing == pytest.approx(2 * 6.0)
    assert used.waiting == pytest.approx(2 * 0.2)
    assert used.network == pytest.approx(2 * 5.0)
    assert used.server == pytest.approx(2 * 2.0)
    assert used.central == pytest.approx(2 * 6.0)
    assert used.total == pytest.approx(2 * 13.2)


def test_without_the_sum_every_client_counts_until_the_round_closed() -> None:
    """As in the history of an earlier version, or when the sum was not released."""
    energy = Energy.model_validate({"clientWatts": 1000})
    assert footprint([record(clientSeconds=None)], energy).computing == pytest.approx(3.0 + 4.0)


@pytest.mark.parametrize("examples", [None, 50])
def test_the_sum_of_times_is_released_with_the_sum_of_examples(examples: int | None) -> None:
    made = RoundRecord(1, 1, 0.0, mark=10.0)
    made.add_client_time(12.0)
    made.add_client_time(15.0)
    assert made.to_json()["clientSeconds"] is None
    made.set_metrics("train", ReleasedMetrics(values={}, examples=examples, withheld={}, clipped={}))
    assert made.to_json()["clientSeconds"] == (None if examples is None else 7.0)


def test_a_file_changes_what_it_names(tmp_path: Path) -> None:
    file = tmp_path / "energy.yaml"
    assert read(file).grams_per_kwh == GRIDS["WORLD"]
    file.write_text("grid: SE\nidleWatts: 0\n")
    assert (read(file).grams_per_kwh, read(file).idle_watts, read(file).client_watts) == (GRIDS["SE"], 0.0, 100.0)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (
            "grid: NO",
            'energy.yaml: grid: false is a boolean, as are yes, no, on and off in YAML; put it in quotes, like "',
        ),
        (
            "grid: Germany",
            "energy.yaml: grid: 'Germany' is not a known grid; use a country code, such as DE, or g CO2e",
        ),
        ("grid: -3", "energy.yaml: grid: -3 is not a known grid"),
        ("pue: 0.5", "energy.yaml: pue: 0.5 is less than 1; use at least 1"),
        ("watts: 5", "energy.yaml: watts: unknown field"),
    ],
)
def test_a_run_does_not_begin_with_wrong_assumptions(tmp_path: Path, text: str, said: str) -> None:
    (tmp_path / "job.yaml").write_text("")
    (tmp_path / "energy.yaml").write_text(text)
    with pytest.raises(JobError) as raised:
        RunDirectory.create(tmp_path / "run", tmp_path / "job.yaml", {})
    assert str(raised.value).startswith(said)
    assert not (tmp_path / "run").exists()


def test_a_run_keeps_its_assumptions(tmp_path: Path) -> None:
    (tmp_path / "job.yaml").write_text("")
    (tmp_path / "energy.yaml").write_text("grid: 50\n")
    run = RunDirectory.create(tmp_path / "run", tmp_path / "job.yaml", {})
    (tmp_path / "energy.yaml").write_text("grid: 60\n")
    assert read(run.energy).grams_per_kwh == 50.0
