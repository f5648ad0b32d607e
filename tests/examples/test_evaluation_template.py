"""The template that validates finished models."""

import csv
from pathlib import Path

from commands import umbel as command

import umbel


def test_a_silo_may_order_its_columns_differently(tmp_path: Path) -> None:
    job = tmp_path / "mine"
    command("new", job, "--template", "evaluation")
    rows = list(csv.reader((own := job / "data/examples-2.csv").read_text().splitlines()))
    own.write_text("\n".join(",".join(reversed(row)) for row in rows))
    assert umbel.simulate(job, out=tmp_path / "run", quiet=True).outcome == "Complete"
