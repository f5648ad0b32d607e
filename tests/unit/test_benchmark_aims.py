"""Which missed aims fail `make bench`."""

import math
import runpy
from pathlib import Path

import pytest

AIMS = runpy.run_path(str(Path(__file__).parents[2] / "benchmarks/helpers/aims.py"))


@pytest.mark.parametrize("function", ["report", "require"])
def test_a_figure_at_its_bound_meets_the_aim(function: str, capsys: pytest.CaptureFixture[str]) -> None:
    AIMS[function]("ratio", 1.5, at_most=1.5)
    assert capsys.readouterr().out == "ratio: 1.5 (aim: at most 1.5)\n"


def test_a_missed_time_is_marked_and_does_not_fail(capsys: pytest.CaptureFixture[str]) -> None:
    AIMS["report"]("time for ten times the rows", 10.2, at_most=10)
    assert capsys.readouterr().out == "time for ten times the rows: 10.2 (aim: at most 10)  MISSED\n"


@pytest.mark.parametrize("copies", [200, math.nan])
def test_a_missed_count_fails(copies: float) -> None:
    with pytest.raises(SystemExit, match="copies"):
        AIMS["require"]("copies", copies, at_most=1)
