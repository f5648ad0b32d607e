"""The best model stays when later ones are worse, through a crash too."""

import errno
import os
from pathlib import Path
from typing import Any

import pytest

from umbel.core import best as choice
from umbel.core.round_record import RoundRecord
from umbel.job import FederatedJob, parse, resolve
from umbel.server.released_rounds import ReleasedRounds
from umbel.server.storage.best_model import BestModel
from umbel.server.storage.upgrade import upgrade_state

from .things import SILOS, job


def keeping(metric: str) -> FederatedJob:
    spec = {
        "app": {"client": "app:app"},
        "metrics": [{"name": "accuracy", "better": "Higher"}],
        "model": {"keep": {"metric": metric}},
        "silos": [{"name": name, "dataset": "ct"} for name in SILOS],
    }
    manifest = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "trial"}, "spec": spec}
    return resolve(parse(manifest))


@pytest.mark.parametrize(("metric", "worse", "better"), [("loss", 0.6, 0.4), ("accuracy", 0.4, 0.6)])
def test_the_direction_is_that_of_the_metric(metric: str, worse: float, better: float) -> None:
    of, so_far = keeping(metric), {"value": 0.5}
    assert choice.describe_if_best(of, {metric: better}, so_far) == {"metric": metric, "value": better}
    assert choice.describe_if_best(of, {metric: worse}, so_far) == {}
    assert choice.describe_if_best(of, {metric: 0.5}, so_far) == {}  # the earlier one stays
    assert choice.describe_if_best(of, {metric: worse}, {}) == {"metric": metric, "value": worse}
    assert choice.describe_if_best(of, {}, {}) == {}  # withheld


def test_a_job_that_asks_for_none_keeps_none() -> None:
    assert choice.describe_if_best(job(), {"loss": 0.1}, {}) == {}


@pytest.mark.parametrize("links", [True, False])
def test_its_file_outlives_the_checkpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, links: bool) -> None:
    def refuse(*_: Any) -> None:
        raise OSError(errno.EPERM, "no links here")

    if not links:
        monkeypatch.setattr(os, "link", refuse)
    best, model = BestModel(tmp_path / "best"), tmp_path / "model.safetensors"
    for round_, content in ((3, b"third"), (5, b"fifth")):
        model.write_bytes(content)
        path = best.keep(round_, model)
        model.unlink()
    assert path.read_bytes() == b"fifth"
    assert len(list((tmp_path / "best").iterdir())) == 2  # until the state file names the new one
    best.tidy({"path": str(path)})
    assert list((tmp_path / "best").iterdir()) == [path]


def test_it_is_released_with_its_round_and_stays_when_a_later_one_is_worse() -> None:
    first = RoundRecord(1, 1, 0.0, evaluate={"loss": 0.5}, best={"round": 1, "value": 0.5})
    released = ReleasedRounds().after(first).after(RoundRecord(2, 1, 0.0, evaluate={"loss": 0.9}))
    assert released.best == {"round": 1, "value": 0.5}
    assert ReleasedRounds.from_json(released.to_json()).best == released.best
    old = {name: value for name, value in released.to_json().items() if name != "best"}
    assert ReleasedRounds.from_json(upgrade_state({"board": old})["board"]).best == {}  # no best model was kept
