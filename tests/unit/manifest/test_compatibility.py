"""Which settings go with which strategy."""

from collections import UserDict, UserList
from typing import Any

import pytest
from unit.manifest.manifests import dumped, manifest, refusal, resolved

from umbel.job import JobError, parse, resolve
from umbel.manifest.built import Job
from umbel.manifest.checks.risks import risks

SINGLE = {"spec__privacy__allowIndividualRelease": True}
TOPK = {**SINGLE, "spec__compression__updates": "TopK"}
SCAFFOLD = {"name": "SCAFFOLD", "parameters": {"clientLearningRate": 0.1}}
KRUM = {"name": "Krum", "parameters": {"faulty": 1}}


def trimmed(trim: float) -> dict[str, Any]:
    return {"name": "TrimmedMean", "parameters": {"trim": trim}}


def test_strategies_with_state_in_the_silos_get_their_defaults() -> None:
    spec = resolved(spec__strategy=SCAFFOLD).spec
    assert (spec.strategy.weighting, spec.rounds.partial_updates) == ("Uniform", "AsIs")
    assert resolved(spec__strategy__name="Ditto").spec.strategy.parameters["lambda"] == 0.1
    assert resolved(spec__strategy__name="APFL").spec.strategy.parameters["alpha"] == 0.5


@pytest.mark.parametrize("simulated", [False, True])
@pytest.mark.parametrize("strategy", [{"name": "Median"}, trimmed(0.2)])
def test_sparse_updates_are_refused_where_they_would_be_outliers(strategy: dict[str, Any], simulated: bool) -> None:
    with pytest.raises(
        JobError, match=f"^spec.compression.updates: TopK is incompatible with strategy {strategy['name']}"
    ):
        resolve(parse(manifest(spec__strategy=strategy, **TOPK)), simulated=simulated)


@pytest.mark.parametrize("strategy", [trimmed(0), trimmed(0.1), KRUM, SCAFFOLD])
def test_sparse_updates_go_with_strategies_that_use_an_update_whole(strategy: dict[str, Any]) -> None:
    assert resolved(spec__strategy=strategy, **TOPK).spec.compression.updates == "TopK"


def test_only_a_simulation_knows_how_many_devices_a_pool_has() -> None:
    job = Job("a:b", strategy=SCAFFOLD, pool={"name": "phones"}, rounds={"updates": 100}, privacy={"minCohort": 100})
    assert job.manifest.spec.silos == ()
    with pytest.raises(JobError, match=r"^spec\.pool: is incompatible with strategy SCAFFOLD"):
        resolve(job.manifest)


@pytest.mark.parametrize(
    ("name", "setting"), [("FedBuff", "mode: Buffered"), ("FedPer", "localParameters"), ("fedbn", "localParameters")]
)
def test_an_algorithm_that_is_a_setting_is_explained(name: str, setting: str) -> None:
    assert setting in refusal(spec__strategy__name=name)


@pytest.mark.parametrize(("fields", "count"), [({"spec__rounds__quorum": 4}, 4), ({"spec__strategy": KRUM}, 5)])
def test_a_buffered_round_wants_at_least_its_quorum(fields: dict[str, Any], count: int) -> None:
    job = resolved(spec__rounds__mode="Buffered", **SINGLE, **fields)
    assert (job.spec.rounds.updates, job.spec.rounds.quorum) == (count, count)
    assert resolve(parse(dumped(job))) == job


@pytest.mark.parametrize(("trim", "few"), [(0.1, ["5 updates"]), (0.2, ["4 updates, the quorum,"]), (0.25, [])])
def test_a_trimmed_mean_that_trims_nothing_is_a_risk(trim: float, few: list[str]) -> None:
    found = [it.message for it in risks(resolved(spec__strategy=trimmed(trim), **SINGLE)) if "trim" in it.field]
    ending = "trims nothing: one faulty silo can spoil the model; use at least 0.25"
    assert found == [f"{trim} of {words} {ending}" for words in few]


def test_config_takes_null_and_the_containers_of_other_libraries() -> None:
    job = Job("a:b", config=UserDict(layers=UserList([8, None]), clip=None))
    assert dumped(job.manifest)["spec"]["app"]["config"] == {"layers": [8, None], "clip": None}
    assert "clip: null" in job.yaml()


def test_a_metric_may_be_named_as_in_lightning() -> None:
    job = resolved(spec__metrics=[{"name": "val/dice", "better": "Higher"}], spec__model__keep={"metric": "val/dice"})
    assert [metric.name for metric in job.spec.metrics] == ["loss", "val/dice"]
