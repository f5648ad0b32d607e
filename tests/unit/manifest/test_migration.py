"""A job that began earlier keeps its defaults, and the fields that a new job leaves unset stay unset."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from unit.manifest.manifests import MANIFEST
from unit.operator.hub.world import started

from umbel.aggregation.strategy import StrategyError
from umbel.algorithms import strategy_of, with_forces
from umbel.algorithms.adaptive import FedAdam
from umbel.algorithms.momentum import FedAvgM
from umbel.job import Fault, FederatedJob, JobError, Spec, load, parse, resolve
from umbel.manifest.changes import changed_since, state_settings
from umbel.manifest.checks import consistency
from umbel.manifest.fields.job import DEFAULTS_RELEASE
from umbel.manifest.migration import has_rules_of, migrate
from umbel.manifest.read import parse_from_hub, with_rounds
from umbel.rounds import events as ev
from umbel.rounds.saved_state import SavedState
from umbel.rounds.settings import RoundSettings
from umbel.sdk.plain_numbers import list_pooled_only
from umbel.simulation.settings import prepare
from umbel_operator.hub.manifests.common import resolved_manifest

SILOS = [{"name": name, "dataset": name} for name in "abcde"]
WEIGHTED = {"columns": {"x": {}, "z": {}, "w": {}}, "steps": [{"glm": {"formula": "z ~ x", "weights": "w"}}]}


class Inheriting(FedAvgM):
    pass


class InheritingAdam(FedAdam):
    pass


class Deciding(FedAvgM):
    defaults = {"momentum": 0.3}  # noqa: RUF012
    forces = {"rounds.partialUpdates": "Refuse"}  # noqa: RUF012


def manifest(**spec: Any) -> dict[str, Any]:
    return {**MANIFEST, "spec": {"app": {"client": "a:b"}, "silos": SILOS, **spec}}


def job(release: str = DEFAULTS_RELEASE, **spec: Any) -> FederatedJob:
    return migrate(parse(manifest(**spec)), release)


@pytest.mark.parametrize("release", ["", "0.5"])
def test_an_earlier_job_gets_the_values_of_0_10(release: str) -> None:
    spec = resolve(job(release, metrics=[{"name": "recall"}])).spec
    written = spec.model_dump(mode="json", by_alias=True, exclude_none=True)
    assert (written["rounds"]["total"], written["rounds"]["timeoutSeconds"], written["preflight"]) == (50, 600, False)
    assert {"name": "recall", "mean": True} in written["metrics"]
    analysis = job(release, app={}, analysis=WEIGHTED).spec.analysis_json()
    assert analysis is not None
    assert analysis["steps"][0]["glm"]["robust"] is False


@pytest.mark.parametrize(("weights", "robust"), [(None, False), ("w", True)])
def test_the_silos_of_a_new_analysis_are_told_whether_its_errors_are_robust(weights: str | None, robust: bool) -> None:
    steps = [{"glm": {"formula": "z ~ x", "weights": weights}}]
    analysis = job(app={}, analysis=WEIGHTED | {"steps": steps}).spec.analysis_json()
    assert analysis is not None
    assert analysis["steps"][0]["glm"]["robust"] is robust


def test_it_keeps_what_it_has_set() -> None:
    spec = job("0.5", rounds={"total": 0, "timeoutSeconds": 9}, preflight=True).spec
    assert (spec.rounds.total, spec.rounds.timeout_seconds, spec.preflight) == (0, 9, True)


def test_the_earlier_of_two_records_holds() -> None:
    assert migrate(job(""), "0.5").defaults.release == migrate(job("0.5"), "").defaults.release == ""


@pytest.mark.parametrize(
    ("name", "release", "momentum", "partial_updates"),
    [
        ("FedAvgM", "", 0.9, "Rescale"),
        ("FedAvgM", "0.5", 0.5, "AsIs"),
        (f"{__name__}:Inheriting", "", 0.9, "Rescale"),
        (f"{__name__}:Inheriting", "0.5", 0.5, "AsIs"),
        (f"{__name__}:Deciding", "", 0.3, "Refuse"),
    ],
)
def test_the_defaults_of_a_strategy(name: str, release: str, momentum: float, partial_updates: str) -> None:
    resolved = with_forces(resolve(job(release, strategy={"name": name})))
    assert (strategy_of(resolved).parameters["momentum"], resolved.spec.rounds.partial_updates) == (
        momentum,
        partial_updates,
    )


@pytest.mark.parametrize(("release", "trim"), [("", 0.1), ("0.5", 0.25)])
def test_a_simulation_computes_no_other_default_for_its_cohort(release: str, trim: float) -> None:
    robust = job(release, strategy={"name": "TrimmedMean"}, privacy={"allowIndividualRelease": True})
    assert prepare(robust, {}, {}).job.spec.strategy.parameters["trim"] == trim


@pytest.mark.parametrize(("record", "is_set"), [({}, True), ({"defaults": "0.5"}, True), ({"defaults": "0.11"}, False)])
def test_the_manifest_in_the_folder_of_a_run_has_the_runs_defaults(
    record: dict[str, str], is_set: bool, tmp_path: Path
) -> None:
    (tmp_path / "job.yaml").write_text(json.dumps(manifest()))
    (tmp_path / "run.json").write_text(json.dumps({"uid": "1", "sorted_config": True, **record}))
    assert load(tmp_path / "job.yaml").spec.rounds.has_total is is_set
    extended = with_rounds(tmp_path / "job.yaml", 60)[0].spec.rounds
    assert (extended.total, extended.has_timeout) == (60, is_set)


def test_a_new_job_may_continue_an_earlier_one() -> None:
    stored = state_settings(resolve(job("0.5")))
    assert stored["defaults"] == "0.5", "which 0.10.0 expects after a rollback"
    assert changed_since(stored, resolve(job(continueFrom="earlier")), continued=True) == []


@pytest.mark.parametrize(("spared", "since"), [("0.5", "0.11"), ("0.11", "0.12")])
def test_a_new_refusal_spares_an_earlier_job(spared: str, since: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(spec: Spec) -> Iterator[Fault]:
        yield Fault("spec.seed", "is refused", "remove it")

    monkeypatch.setattr(consistency, "CHECKS_SINCE", {since: (refuse,)})
    resolve(resolve(job(spared)))
    for release in (since, DEFAULTS_RELEASE):
        with pytest.raises(JobError, match="is refused"):
            resolve(job(release))


def test_unset_fields_reach_the_server_unset() -> None:
    at_server = resolve(parse_from_hub(json.loads(resolved_manifest(resolve(job())))))
    assert at_server.defaults.release == DEFAULTS_RELEASE
    spec = at_server.spec
    assert (spec.rounds.has_total, spec.rounds.has_timeout, spec.is_set("preflight")) == (False, False, False)


def test_the_hub_tells_a_running_server_when_a_field_is_no_longer_set() -> None:
    world = started(rounds={"total": 3, "timeoutSeconds": 600})
    world.serve()
    world.change(rounds={"total": 3})
    world.settle()
    assert world.instructions is not None
    assert world.instructions.timeouts.items() >= {"hasTimeout": 0, "timeoutSeconds": 600}.items()
    assert "timeoutSeconds" not in json.loads(world.one("ConfigMap")["data"]["job.json"])["spec"]["rounds"]


def test_an_edit_sets_and_unsets_a_field_also_across_a_restart() -> None:
    resolved, saved = resolve(job(rounds={"total": 3})), SavedState()
    assert RoundSettings(resolved, saved).edit(ev.SettingsEdited({"hasTimeout": 1}))
    restarted = RoundSettings(resolved, SavedState.from_json(saved.to_json()))
    assert restarted.has_timeout


@pytest.mark.parametrize("release", ["0.5", "0.11", "99.0"])
def test_a_manifest_cannot_ask_for_other_defaults(release: str) -> None:
    with pytest.raises(JobError, match="defaults: unknown field"):
        parse(manifest() | {"defaults": release})


@pytest.mark.parametrize(
    ("began", "rules"), [("", []), ("0.5", []), ("0.11", ["0.11"]), (DEFAULTS_RELEASE, ["0.11", "0.12"])]
)
def test_a_job_has_the_rules_of_its_release_and_of_earlier_ones(began: str, rules: list[str]) -> None:
    at_hub = resolve(job(began))
    at_server = parse_from_hub(json.loads(resolved_manifest(at_hub)))
    for read in (at_hub, at_server):
        assert [release for release in ("0.11", "0.12") if has_rules_of(read, release)] == rules


@pytest.mark.parametrize("name", ["acc", "Accuracy", "val_acc", "test/loss", "top5_acc", "acc@1", "mean_squared_error"])
def test_another_name_of_a_mean_needs_no_declaration_in_a_new_job(name: str) -> None:
    assert list_pooled_only(resolve(job(metrics=[{"name": name}]))) == []
    assert list_pooled_only(resolve(job(metrics=[{"name": name, "mean": False}]))) == [name]
    written = resolved_manifest(resolve(job("0.11", metrics=[{"name": name}])))
    assert json.loads(written)["spec"]["metrics"] == [{"name": name}]
    assert list_pooled_only(resolve(parse_from_hub(json.loads(written)))) == [name]


@pytest.mark.parametrize("name", ["balanced_accuracy", "best_acc", "acc_macro", "rmse", "val_auc", "token_accuracy"])
def test_a_similar_name_is_no_mean(name: str) -> None:
    assert list_pooled_only(resolve(job(metrics=[{"name": name}]))) == [name]


@pytest.mark.parametrize(
    ("name", "first", "later"),
    [
        ("FedAdagrad", 0.1, 0.1),
        ("FedYogi", 0.1, 0.01),
        ("FedAdam", 0.1, 0.01),
        (f"{__name__}:InheritingAdam", 0.1, 0.01),
    ],
)
def test_only_an_earlier_job_has_a_default_for_an_adaptive_rate(name: str, first: float, later: float) -> None:
    def rate(release: str, **given: float) -> float:
        strategy = strategy_of(resolve(job(release, strategy={"name": name, "parameters": given})))
        return strategy.parameters["serverLearningRate"]

    assert [rate(release) for release in ("", "0.5", "0.11")] == [first, later, later]
    assert rate("0.11", serverLearningRate=3) == rate(DEFAULTS_RELEASE, serverLearningRate=3) == 3
    with pytest.raises((JobError, StrategyError), match=r"parameters\.serverLearningRate: is missing; .* --sweep"):
        rate(DEFAULTS_RELEASE)


def test_an_inherited_rate_stays_out_of_the_settings_that_silos_have_approved() -> None:
    earlier = job("0.11", strategy={"name": f"{__name__}:InheritingAdam"}, privacy={"secureAggregation": "Quorum"})
    assert not with_forces(resolve(earlier)).spec.strategy.parameters


@pytest.mark.parametrize("grid", [{}, {"interval": 30}])
def test_only_a_new_survival_step_needs_a_resolution(grid: dict[str, int]) -> None:
    def faults(release: str, **fields: int) -> list[str]:
        steps = [{"describe": {}}, {"survival": {"time": "x", "event": "z", **grid, **fields}}]
        return [fault.field for fault in consistency.check(job(release, app={}, analysis=WEIGHTED | {"steps": steps}))]

    assert faults(DEFAULTS_RELEASE) == ["spec.analysis.steps[1].survival.resolution"]
    assert faults(DEFAULTS_RELEASE, resolution=1) == faults("0.11") == []
