"""Settings that cannot give a right result are refused in a new job, and stay in a job that began earlier."""

from typing import Any

import pytest
from unit.manifest.manifests import manifest, resolved

from umbel.job import JobError, parse, resolve
from umbel.manifest.migration import DEFAULTS_OF_0_10, migrate

PLATEAU = {"spec__rounds__stopWhen": {"metric": "auc", "plateau": {"patience": 3}}, "spec__metrics": [{"name": "auc"}]}
NEVER = {"spec__evaluation__everyRounds": 0}
EVERY_ROUND = {"spec__evaluation__everyRounds": 1}
SAMPLED = {"spec__rounds": {"updates": 3, "selection": "ByExamples"}}
WEIGHTS = {"spec__strategy__weights": {silo["name"]: 1 for silo in manifest()["spec"]["silos"]}}


def with_gpus(amount: str) -> dict[str, Any]:
    first, *others = manifest()["spec"]["silos"]
    return {"spec__silos": [first | {"resources": {"limits": {"cpu": "500m", "nvidia.com/gpu": amount}}}, *others]}


# The refused field, the settings, and the change that the refusal asks for.
CASES = [
    ("rounds.stopWhen.plateau", PLATEAU, {"spec__metrics": [{"name": "auc", "better": "Higher"}]}),
    ("model.keep", {"spec__model__keep": {"metric": "loss"}, **NEVER}, EVERY_ROUND),
    ("rounds.stopWhen", {"spec__rounds__stopWhen": {"metric": "loss", "atMost": 1}, **NEVER}, EVERY_ROUND),
    ("model.retain", {"spec__model__retain": False}, {"spec__model__output": {"uri": "s3://models/m"}}),
    ("rounds.selection", SAMPLED, {"spec__strategy__weighting": "Uniform"}),
    ("rounds.selection", SAMPLED | WEIGHTS, {"spec__rounds": {"updates": 3, "selection": "Uniform"}}),
    (
        "rounds.total",
        {"spec__app": {"script": "train.py"}, "spec__results__compareWith": ["Alone"]},
        {"spec__rounds__total": 80},
    ),
    *(("silos[0].resources.limits", with_gpus(amount), with_gpus("2000m")) for amount in ("0.5", "1500m", "1e-99")),
    (
        "server.resources.requests",
        {"spec__server__resources": {"requests": {"amd.com/gpu": "0.5"}}},
        {"spec__server__resources": {"requests": {"amd.com/gpu": "1"}}},
    ),
]


@pytest.mark.parametrize(("field", "settings", "fix"), CASES, ids=[case[0] for case in CASES])
def test_only_a_new_job_is_refused(field: str, settings: dict[str, Any], fix: dict[str, Any]) -> None:
    with pytest.raises(JobError) as refused:
        resolved(**settings)
    assert [line.partition(":")[0] for line in str(refused.value).splitlines()] == [f"spec.{field}"]
    resolved(**settings | fix)
    resolve(migrate(parse(manifest(**settings)), DEFAULTS_OF_0_10))


@pytest.mark.parametrize(
    "settings",
    [
        {"spec__rounds__stopWhen": {"metric": "loss", "plateau": {"patience": 3}}, "spec__metrics": [{"name": "loss"}]},
        {"spec__rounds__selection": "ByExamples"},  # every silo trains in every round
        {**SAMPLED, "spec__strategy__name": "q-FedAvg"},  # it weights uniformly
        {
            "spec__model__retain": False,
            "spec__rounds__total": 0,
            "spec__silos": [{"name": name, "dataset": name, "role": "Evaluate"} for name in "abc"],
        },
    ],
)
def test_similar_settings_are_accepted(settings: dict[str, Any]) -> None:
    resolved(**settings)
