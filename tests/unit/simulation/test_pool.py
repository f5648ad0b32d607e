"""A simulated job with a pool selects its devices as a server does."""

from collections import defaultdict
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from umbel.job import FederatedJob, JobError, Privacy
from umbel.manifest.fields.kubernetes import Pool

from .histories import history
from .stage import example, plan, run
from .stateful_client import client


def pooled(rest: int = 0, total: int = 8, mode: str = "Synchronous") -> FederatedJob:
    rounds = {"total": total, "updates": 12, "over_selection": 1.0, "mode": mode}
    pool = Pool(name="phones", waiting=20, restSeconds=rest)
    return example(silos=(), pool=pool, rounds=rounds, privacy=Privacy(allowSmallCohort=True))


def trainings(folder: Path, job: FederatedJob, **given: Any) -> dict[str, list[float]]:
    """Returns the times at which each device was selected."""
    code = client("step = 1; (ctx.state_dir / str(ctx.round)).touch()")
    made, ended = run(folder, plan(job, clientState={"folders": True}, **given), code)
    assert ended.outcome == "Complete", ended.reason
    opened, now = {}, 0.0
    for record in history(made):
        opened[record["round"]] = now + record["seconds"]["gather"]
        now += sum(record["seconds"].values())
    found = defaultdict(list)
    for path in made.path.glob("silos/*/state/*"):
        found[path.parts[-3]].append(opened[int(path.name)])
    return found


@pytest.mark.parametrize("seconds", [0, 30])
def test_no_device_is_selected_again_before_it_has_rested(tmp_path: Path, seconds: int) -> None:
    found = trainings(tmp_path, pooled(rest=3600), population=40, device={"seconds": seconds})
    assert min(b - a for times in found.values() for a, b in pairwise(sorted(times))) >= 3600


@pytest.mark.parametrize("seconds", [0, 30])
def test_devices_that_found_no_place_get_their_turn(tmp_path: Path, seconds: int) -> None:
    assert len(trainings(tmp_path, pooled(total=60), population=40, device={"seconds": seconds})) == 40


def test_rounds_wait_for_eligible_devices(tmp_path: Path) -> None:
    found = trainings(tmp_path, pooled(), device={"eligible": [0, 0] + [0.5] * 22})
    assert min(map(min, found.values())) >= 2 * 3600


@pytest.mark.parametrize("mode", ["Synchronous", "Buffered"])
def test_fifteen_million_devices_give_the_same_model_again(tmp_path: Path, mode: str) -> None:
    of = plan(pooled(rest=600, mode=mode), device={"seconds": 30, "spread": 1, "dropOut": 0.1})
    (one, ended), (other, _) = run(tmp_path / "one", of), run(tmp_path / "other", of)
    assert ended.outcome == "Complete"
    assert history(one)[-1]["evaluate"]
    assert one.model.read_bytes() == other.model.read_bytes()


def test_settings_that_the_pool_would_override_are_refused() -> None:
    with pytest.raises(JobError) as caught:
        plan(pooled(), cohort=21, evaluators=5, device={"restHours": 1})
    assert [fault.field for fault in caught.value.faults] == ["--cohort", "--evaluators", "--device.restHours"]
