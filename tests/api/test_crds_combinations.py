"""The API server refuses a combination of settings in the runtime's words, and only in a new job."""

import json
from collections.abc import Iterator
from typing import Any

import pytest
import yaml
from api.combinations import AT_APPLY, BY_OPERATOR, SINGLE, step
from api.crds import CRDS, applied, empty_namespace, job, refusals, words
from api.operator_process import until
from api.resource_writer import ResourceWriter, resource_writer
from umbel_cluster.api import Api

from umbel.simulation.settings import prepare

pytestmark = pytest.mark.api
RULES = "x-kubernetes-validations"


@pytest.fixture(scope="module")
def jobs(api: Api) -> Iterator[ResourceWriter]:
    with resource_writer(api.kubeconfig, "federatedjobs", empty_namespace(applied(api), "combinations")) as writer:
        yield writer


@pytest.mark.parametrize("number", range(len(AT_APPLY)))
def test_all_three_refuse_in_the_same_words(jobs: ResourceWriter, number: int) -> None:
    data = job(**AT_APPLY[number])
    real = refusals(data)
    assert [line for line in words(jobs.create(data)) if "Duplicate value" not in line] == real != []
    if data["spec"]["silos"]:  # otherwise a simulation asks for its population
        simulated = refusals(data, lambda job: prepare(job, {}, {}))
        assert simulated == real or data["spec"].get("strategy", {}).get("name") in ("FedAsync", "TrimmedMean")
        assert set(simulated) <= set(real)


def test_the_others_are_left_to_the_operator(jobs: ResourceWriter) -> None:
    assert [it for it in BY_OPERATOR if not jobs.create(job(**it)).accepted] == []


def test_two_silos_need_one_setting_and_an_integer_no_quotes(jobs: ResourceWriter) -> None:
    app = {"image": "a", "script": "train.py", "args": ["--epochs", 3]}
    data = job(app=app, silos=[{"name": name, "dataset": "d"} for name in "ab"], privacy__minCohort=2)
    assert refusals(data) == []
    assert jobs.create(data).accepted
    assert not jobs.create(job(app=app | {"args": ["$(TOKEN)"]})).accepted


def test_small_centers_are_accepted_within_a_secure_sum(jobs: ResourceWriter) -> None:
    analysis = step("describe")["analysis"] | {"rulesApplyTo": "Sum", "minSiloRows": 4}
    assert jobs.create(job(analysis=analysis, privacy__secureAggregation="Everyone")).accepted


def test_the_most_weights_stay_within_the_cost_limit_of_rules(jobs: ResourceWriter) -> None:
    names = [f"{number:050}" for number in range(1000)]
    silos = [{"name": name, "dataset": "d"} for name in names]
    assert jobs.create(job(silos=silos, strategy__weights=dict.fromkeys(names, 10**6))).accepted


def test_the_largest_analysis_stays_within_the_cost_limit_of_rules(jobs: ResourceWriter) -> None:
    names = [f"{number:063}" for number in range(256)]
    columns = {name: {"from": "x" * 128} for name in names[1:]} | {names[0]: {"from": "x" * 127 + "y"}}
    tables = [{"rows": names[0], "columns": names[1]}] * 16
    silos = [{"name": f"{number:050}", "dataset": "d"} for number in range(64)]
    for largest in (
        {"describe": {"columns": names, "crosstabs": tables}},
        {"trees": {"target": names[0], "features": names[1:]}},
        {"trees": {"target": names[1]}},
    ):
        assert jobs.create(job(analysis={"columns": columns, "steps": [largest] * 32}, silos=silos)).causes == []


def without_rules(node: Any) -> Any:
    if not isinstance(node, dict):
        return [without_rules(it) for it in node] if isinstance(node, list) else node
    return {key: without_rules(inner) for key, inner in node.items() if key != RULES}


def test_a_job_that_a_release_has_stored_stays_writable(api: Api) -> None:
    """Uses a copy of the definition under another name, which has no rules at first."""
    definition = yaml.safe_load((CRDS / "federatedjobs.yaml").read_text("utf-8"))
    definition["metadata"]["name"] = name = "storedjobs.umbel.dev"
    definition["spec"]["names"] = {"kind": "StoredJob", "plural": "storedjobs"}
    accepted_by_a_release = [
        {**SINGLE, "strategy__name": "Median", "compression__updates": "TopK"},
        {"tracking": {}},
        step("trees", target="x", features=["x", "x"]),
    ]
    stored = [job(f"job-{number}", **it) | {"kind": "StoredJob"} for number, it in enumerate(accepted_by_a_release)]
    another = stored[0] | {"metadata": {"name": "another"}}
    api.kubectl("create", "-f", "-", input=json.dumps(without_rules(definition)))
    try:
        api.await_definitions(f"crd/{name}")
        with resource_writer(api.kubeconfig, "storedjobs") as writer:
            assert all(writer.create(it, dry_run=False).accepted for it in stored)
            api.kubectl("apply", "--server-side", "--force-conflicts", "-f", "-", input=json.dumps(definition))
            until(lambda: writer.create(another).status == 422, "the rules hold")
            for old in stored:
                patch = ["--subresource=status", "--type=merge", "-p", '{"status": {"observedGeneration": 1}}']
                new = json.loads(api.kubectl("patch", name, old["metadata"]["name"], *patch, "-o", "json"))
                for finalizers, suspend in ((["example.org/a"], False), (["example.org/a"], True), ([], True)):
                    new["metadata"]["finalizers"], new["spec"]["suspend"] = finalizers, suspend
                    answer = writer.replace(new, dry_run=False)
                    assert answer.causes == []
                    new = dict(answer.body)
    finally:
        api.kubectl("delete", "crd", name, "--wait=false")
