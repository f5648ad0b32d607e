"""Which baselines a silo sends. Each call is a new start of its client."""

from concurrent.futures import Future
from pathlib import Path
from typing import Any

from e2e.study import BOTH, make_manifest

from umbel.client.privacy.own_baselines import OwnBaselines
from umbel.common.contracts.gain_baselines import BaselineMetrics, MetricExtremes, TrialMetrics
from umbel.job import parse, resolve
from umbel.privacy.terms import JobTerms, PrivacyFile
from umbel.provenance.data_digest import DataDigest
from umbel.wire import umbel_pb2 as pb

OF_APRIL = (
    MetricExtremes().add_round({"loss": 1}, withheld=["loss"]).add_round({"loss": 2}).add_round({"loss": 4}, ["loss"])
)
TRIALS = [
    TrialMetrics(BaselineMetrics(data, 50, {"loss": loss}, ["loss"]), extremes)
    for data, loss, extremes in (("may", 3, None), ("april", 4, OF_APRIL), ("april", 5, None))
]


async def evaluate(state: Path, round: int, data: str, examples: int = 50, **spec: Any) -> dict[str, float]:
    approved = PrivacyFile(JobTerms.of(resolve(parse(make_manifest(**BOTH | spec))))).with_trials(TRIALS)
    baselines = OwnBaselines(PrivacyFile.from_text(approved.text), "east", state)
    digest: Future[DataDigest] = Future()
    digest.set_result(DataDigest(data))
    baselines.join(pb.Welcome(job_uid="uid"), digest)
    report = pb.Evaluation(num_examples=examples, metrics={"loss": 9 - round})
    await baselines.add_to(report, pb.Task(round=round))
    return dict(report.baselines)


async def test_it_takes_the_latest_baselines_with_the_same_rows(tmp_path: Path) -> None:
    assert await evaluate(tmp_path, 0, "april") == {}
    assert await evaluate(tmp_path, 1, "april") == {"Alone:loss": 4, "Initial:loss": 9}
    assert await evaluate(tmp_path, 2, "may") == {"Alone:loss": 3}
    assert await evaluate(tmp_path, 2, "june") == {}
    assert await evaluate(tmp_path, 2, "april", examples=49) == {}


async def test_it_sends_only_what_was_approved_and_is_not_withheld(tmp_path: Path) -> None:
    await evaluate(tmp_path, 0, "april")
    assert await evaluate(tmp_path, 1, "april", results={}) == {}
    assert await evaluate(tmp_path, 1, "april", results={"compareWith": ["Initial"]}) == {"Initial:loss": 9}
    assert await evaluate(tmp_path, 1, "april", results={"compareWith": ["Alone"], "bySilo": True}) == {}


async def test_the_best_round_is_one_that_may_be_shown_and_a_trial_of_0_7_has_none(tmp_path: Path) -> None:
    both = {"compareWith": ["Alone", "BestAlone"]}
    assert await evaluate(tmp_path, 1, "april", results=both) == {"Alone:loss": 4, "BestAlone:loss": 1}
    assert await evaluate(tmp_path, 1, "april", results=both | {"bySilo": True}) == {"BestAlone:loss": 2}
    assert await evaluate(tmp_path, 1, "may", results=both) == {"Alone:loss": 3}
