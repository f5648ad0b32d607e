"""The journal of secure sums that an earlier release has written still opens, and still binds the silo."""

from pathlib import Path

import pytest
from unit.secure_aggregation.pinned_silos import SILOS, Silo, confirmed, context, until_uploaded

from .releases import files

pytestmark = files("sums.jsonl")  # of a silo that has unmasked round 1 with all six silos


def restart_silos(file: Path) -> dict[str, Silo]:
    return {name: Silo(name, journal=file.read_text().splitlines()) for name in SILOS}


def test_the_same_sum_may_be_repeated(file: Path) -> None:
    silos = restart_silos(file)
    until_uploaded(silos, context(attempt=2))
    assert silos["a"].tell(signatures=confirmed(silos, SILOS, SILOS)).reveal.of


@pytest.mark.parametrize(
    ("changes", "survivors"), [({"attempt": 2}, "abcde"), ({"round": 2}, "abcde"), ({"planned_steps": 3.0}, SILOS)]
)
def test_another_sum_over_the_same_model_is_refused(file: Path, changes: dict[str, float], survivors: str) -> None:
    silos = restart_silos(file)
    until_uploaded(silos, context(**changes))
    assert not any(confirmed(silos, survivors, survivors).of.values())
    assert "was unmasked before" in silos["a"].objections[0]
