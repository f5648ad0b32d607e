"""Incompatible settings, as arguments of `api.crds.job`.

Every check of a manifest needs an entry here (tests/unit/manifest/test_combinations.py). The API server gets each of
them in test_crds_combinations.py.
"""

from typing import Any

from api.specs import ANALYSIS, NOISE
from manifests import silo_entries

from umbel.manifest import strategies
from umbel.manifest.migration import ADAPTIVE_RATES

SILO = {"name": "a", "dataset": "d"}
SELECTOR = {"matchLabels": {"a": "b"}, "dataset": "d"}
RULE = {"strategy__name": "FedAvgM"}
SINGLE = {"privacy__allowIndividualRelease": True}
WEIGHTED = {"silos": silo_entries("abc", "d"), "strategy__weights": {"a": 1, "b": 2, "c": 3}}
SCRIPT = {"image": "a", "script": "train.py"}
TEST_SILOS = [{"name": name, "dataset": "d", "role": "Evaluate"} for name in "xyz"]
TESTED = {"silos": [*silo_entries("abc", "d"), TEST_SILOS[0]], "results__bySilo": True}
COMPARED = {"results__compareWith": ["Alone"]}
SPOOL = {"server__spool": "Encrypted"}
SCAFFOLD = {"name": "SCAFFOLD", "parameters": {"clientLearningRate": 1}}
SAMPLED = {"silos": silo_entries("abcde", "d"), "rounds": {"updates": 3, "selection": "ByExamples"}}
WRONG_RESULTS: list[dict[str, Any]] = [  # only a new job is refused for these
    {"metrics": [{"name": "auc"}], "rounds__stopWhen": {"metric": "auc", "plateau": {"patience": 1}}},
    {"model__keep": {"metric": "loss"}, "evaluation__everyRounds": 0},
    {"model__retain": False},
    {"compression__updates": "TopK"},
    {"privacy__differentialPrivacy": {**NOISE, "unit": "Member"}, "metrics": [{"name": "recall", "min": 0, "max": 1}]},
    SAMPLED,
    {**SAMPLED, "strategy__weights": dict.fromkeys("abcde", 1)},
    {**COMPARED, "app": SCRIPT, "silos": silo_entries("abcde", "d")},
    {"privacy__differentialPrivacy": {**NOISE, "epsilon": 101, "accounting": "PLD"}},
    {"data": {"classes": ["ill", "well\x1b[2J"]}},
    {"server": {"resources": {"limits": {"nvidia.com/gpu": "500m"}}}},
]

COLUMNS = {
    "y": {},
    "age": {},
    "born": {"date": True},
    "sex": {"levels": ["f", "m"]},
    "cp": {"levels": [1, 2, 3]},
    "one": {"levels": [1]},
    "many": {"levels": list(range(17))},
}


def step(kind: str, **settings: Any) -> dict[str, Any]:
    return {"analysis": {"results": "Exact", "columns": COLUMNS, "steps": [{"describe": {}}, {kind: settings}]}}


def rounded(kind: str, **settings: Any) -> dict[str, Any]:
    return {"analysis": {**step(kind, **settings)["analysis"], "results": "Rounded"}}


def column(**settings: Any) -> dict[str, Any]:
    return {"analysis": {"columns": {"a": settings}, "steps": [{"describe": {}}]}}


def runnable(strategy: str) -> dict[str, Any]:
    """Adds the rate that a new job needs. The CRD cannot require it, since it has to admit the last release's jobs."""
    rate = {"serverLearningRate": 0.1} if strategy in ADAPTIVE_RATES else {}
    return {"name": strategy, "parameters": rate}


# The API server refuses these.
AT_APPLY: list[dict[str, Any]] = [
    {"silos": []},
    {"app__args": ["--fast"]},
    {"app__sample": "rows.csv"},
    {"app__script": "train.py"},
    {"app": {**SCRIPT, "args": ["--epochs", 3, "{data}"]}},
    {"silos": silo_entries("ab", "d")},
    {"silos": silo_entries("ab", "d"), "privacy__minCohort": 1},
    {"app": {**SCRIPT, "program": "a:c"}},
    *(
        {"app": SCRIPT, **it}
        for it in (
            {"analysis": ANALYSIS},
            {"privacy__differentialPrivacy": {**NOISE, "unit": "Person"}},
            {"privacy__differentialPrivacy": {**NOISE, "unit": "Member"}},
            {"privacy__differentialPrivacy": NOISE, "model__localParameters": ["head.*"]},
            {"silos": [], "siloSelector": SELECTOR, "rounds__quorum": 3},
            {"silos": [], "pool": {"name": "a"}, "rounds__updates": 3, "privacy__allowSmallCohort": True},
            {"rounds__mode": "Buffered"},
            {"rounds__updates": 4},
            {"rounds__total": 0},
            {"evaluation__everyRounds": 2},
            {"strategy__name": "Ditto"},
            {"strategy__name": "a:B"},
        )
    ),
    {"siloSelector": SELECTOR, "rounds__quorum": 3},
    {"silos": [], "siloSelector": SELECTOR},
    {"rounds": {"quorum": 7, "updates": 5}},
    {"rounds__quorum": 6},
    {"rounds__updates": 6},
    {"rounds__quorum": 2},
    {"rounds__updates": 2},
    {"silos": [SILO]},
    {"silos": [{**SILO, "name": name} for name in "abcd"], "privacy__minCohort": 5},
    {"privacy__minCohort": 2},
    {"rounds__graceSeconds": 601},
    {"rounds__graceSeconds": 600.5},
    {"strategy__name": "FedNova", "rounds__partialUpdates": "Rescale"},
    {"strategy": {"name": "q-FedAvg", "parameters": {"clientLearningRate": 1}}, "rounds__selection": "Uniform"},
    {"strategy": {"name": "q-FedAvg", "parameters": {"clientLearningRate": 1}, "weighting": "Examples"}},
    {"strategy__name": "SCAFFOLD"},
    {"strategy__name": "zzz"},
    {"strategy__name": "FedBuff"},
    {"strategy__name": "FedAsync"},
    {**RULE, "strategy__parameters": {"momentum": 1}},
    {"strategy__parameters": {"serverLearningRate": 0}},
    {"strategy": {"name": "Ditto", "parameters": {"lambda": -0.5}}, "model__localParameters": ["head.*"]},
    {"strategy": SCAFFOLD, "rounds__partialUpdates": "Refuse"},
    {"strategy": SCAFFOLD, "silos": [], "pool": {"name": "p"}, "rounds__updates": 100, "privacy__minCohort": 100},
    *({"strategy": SCAFFOLD, f"compression__{field}": "Int4"} for field in ("updates", "model")),
    {**SINGLE, "strategy__name": "Median", "compression__updates": "TopK"},
    {**SINGLE, "strategy": {"name": "TrimmedMean", "parameters": {"trim": 0.2}}, "compression__updates": "TopK"},
    {"strategy__name": "TrimmedMean"},
    {**SINGLE, "strategy": {"name": "Krum", "parameters": {"faulty": 2}}},
    {**SINGLE, "strategy": {"name": "Krum", "parameters": {"faulty": 0.5}}},
    {**SINGLE, "strategy": {"name": "MultiKrum", "parameters": {"faulty": 0, "kept": 5}}, "rounds__quorum": 4},
    {"metrics": [{"name": "x", "min": 1, "max": 1}]},
    {"metrics": [{"name": f"m{n}", "min": 0.5, "max": 1} for n in range(17)]},
    {"rounds__stopWhen": {"metric": "loss"}},
    {"rounds__stopWhen": {"metric": "loss", "atMost": 1, "atLeast": 0}},
    {"rounds__stopWhen": {"metric": "loss", "atMost": 1, "plateau": {"patience": 1}}},
    {"rounds__stopWhen": {"atMost": 1}},
    {"rounds__stopWhen": {"plateau": {"patience": 1}}},
    {"rounds__stopWhen": {"metric": "loss", "atLeast": 101}, "metrics": [{"name": "loss", "max": 100}]},
    {"rounds__stopWhen": {"metric": "x", "atMost": 0}, "metrics": [{"name": "x", "min": 1}]},
    {"model__keep": {"metric": "x"}, "metrics": [{"name": "x"}]},
    {"model__keep": {"metric": "x"}},
    {"rounds__stopWhen": {"metric": "x", "atLeast": 0.9}, "metrics": [{"name": "accuracy"}]},
    {"rounds__stopWhen": {"metric": "x", "atLeast": 0}, "metrics": [{"name": "x", "min": 1}]},
    {"rounds__updates": 100, "privacy__minCohort": 100, "pool": {"name": "p"}, "silos": [], "siloSelector": SELECTOR},
    {"silos": [], "pool": {"name": "p"}},
    {"silos": [], "pool": {"name": "p", "waiting": 99}, "rounds__updates": 100, "privacy__minCohort": 100},
    {"rounds__stopWhen": {"metric": "x", "atMost": 5.5}, "metrics": [{"name": "x", "min": 0.25, "max": 5}]},
    {"server__expose__type": "Gateway"},
    {"server__expose__gatewayRef": {"name": "g"}},
    {"server__expose__loadBalancerClass": "a/b"},
    {"model__initial": {"from": "Checkpoint"}},
    {"model__initial": {"uri": "/m"}},
    {"model__output__uri": "s3://key:secret@host/m"},
    {"model__initial": {"from": "Checkpoint", "uri": "s3://key:secret@host/m"}},
    {"model__localParameters": ["*"]},
    {"app": {"image": "a"}},
    {"silos": [], "pool": {"name": "p"}, "rounds__updates": 99},
    {"rounds__updates": 100, "privacy__minCohort": 100, "pool": {"name": "p"}},
    {"rounds__stopWhen": {"metric": "x" * 63, "atMost": 1}},
    {**RULE, "strategy__parameters": {"speed": 1}},
    {**RULE, "strategy__parameters": {"mu": 1}},
    {"strategy": {**SCAFFOLD, "weighting": "Examples"}},
    {"strategy__name": "FedAsync", "rounds__mode": "Buffered", "rounds__updates": 3},
    {"tracking": {}},
    {"tracking": {"experiment": "a"}},
    {"privacy__secureAggregation": "Quorum", "rounds__mode": "Buffered"},
    {"analysis": ANALYSIS, "rounds__total": 7},
    # weights
    {**WEIGHTED, "strategy__weights": {"a": 1, "c": 2, "x": 3}},
    {**WEIGHTED, "strategy__weighting": "Uniform"},
    {**WEIGHTED, "silos": [], "siloSelector": SELECTOR, "rounds__quorum": 3},
    {**WEIGHTED, "strategy__name": "SCAFFOLD", "strategy__parameters": {"clientLearningRate": 1}},
    {**WEIGHTED, "privacy__secureAggregation": "Everyone"},
    {**WEIGHTED, "privacy__differentialPrivacy": {**NOISE, "unit": "Member"}},
    {**WEIGHTED, "analysis": ANALYSIS},
    # a bound on participations
    {"privacy__differentialPrivacy": {**NOISE, "maxParticipations": 1}},
    {"privacy__differentialPrivacy": {**NOISE, "unit": "Member", "maxParticipations": 1}, "rounds__mode": "Buffered"},
    # results by silo
    {
        "results__bySilo": True,
        "privacy__differentialPrivacy": {"unit": "Example", "epsilon": 1, "delta": 1e-6, "clip": 1},
    },
    {"results__bySilo": True, "silos": [], "pool": {"name": "p"}, "rounds__updates": 100, "privacy__minCohort": 100},
    # test silos
    {**TESTED, "results__bySilo": False},
    {**TESTED, "analysis": ANALYSIS},
    {**TESTED, "privacy__differentialPrivacy": NOISE},
    {**TESTED, "evaluation__everyRounds": 0},
    {"evaluation": {"initial": True, "everyRounds": 0}},
    {"evaluation__initial": True, "analysis": ANALYSIS},
    {**COMPARED, "analysis": ANALYSIS},
    {**COMPARED, "silos": [], "pool": {"name": "p"}, "rounds__updates": 200, "privacy__minCohort": 100},
    {**COMPARED, "privacy__differentialPrivacy": NOISE},
    {**COMPARED, "continueFrom": "a"},
    {**COMPARED, "rounds__total": 0},
    {**COMPARED, "rounds__stopWhen": {"metric": "loss", "atMost": 0.1}},
    {**COMPARED, "evaluation__everyRounds": 0},
    {**COMPARED, "silos": [*silo_entries("abcd", "d"), *TEST_SILOS]},
    {"results__compareWith": ["Initial"]},
    {"results__subgroups": {"sex": ["female", "male"]}},
    {
        "silos": TEST_SILOS[:2],
        "rounds__total": 0,
        "results": {"bySilo": True, "subgroups": {"sex": ["female", "male"]}},
    },
    *(
        {"silos": TEST_SILOS, "rounds__total": 0, "results__subgroups": subgroups}
        for subgroups in (
            {"sex": ["male", "missing"]},
            {"sex": ["male", "male"]},
            {name: [*"123456789"] for name in "abc"},
        )
    ),
    {"evaluation__initial": True, "privacy__differentialPrivacy": NOISE},
    {**TESTED, "model__localParameters": ["head.*"]},
    {"silos": [*silo_entries("abc", "d"), *TEST_SILOS], "privacy__secureAggregation": "Quorum"},
    {"silos": TEST_SILOS},
    {"silos": TEST_SILOS, "rounds__total": 0, "prepare": {"program": "a:b"}},
    {"silos": TEST_SILOS, "rounds__total": 0, "results__bySilo": True, "privacy__secureAggregation": "Quorum"},
    # the spool
    {**SPOOL, **SINGLE, "strategy__name": "Median"},
    {**SPOOL, "strategy": SCAFFOLD},
    {**SPOOL, "privacy__secureAggregation": "Quorum"},
    {**SPOOL, "rounds__mode": "Buffered"},
    {**SPOOL, "silos": [], "pool": {"name": "p"}, "rounds__updates": 100, "privacy__minCohort": 100},
    {**SPOOL, "analysis": ANALYSIS},
    # duplicates
    {"silos": silo_entries("abcb", "d")},
    {"metrics": [{"name": "x"}, {"name": "y"}, {"name": "x", "min": 0}]},
    {"model__localParameters": ["a.*", "a.*"]},
    {"server__checkpoint__accessModes": ["ReadWriteOnce"] * 2},
    {"server__imagePullSecrets": [{"name": "a"}] * 2},
    {"server__transports": ["http"] * 2},
    {"data": {"classes": ["ash", "beech", "ash"]}},
    *({"prepare": it} for it in ({}, {"program": "a:b"}, {"analysis": True}, {"scaling": True}, {"classCounts": "y"})),
    {"prepare": {"fromModel": True}},
    {"prepare": {"vocabulary": {"candidates": ["a", "a"]}}},
    *(
        {"prepare": {"program": "a:b", "client": "a:c"}, **it}
        for it in (
            {"privacy__differentialPrivacy": NOISE},
            {"silos": [], "pool": {"name": "phones"}, "rounds__updates": 100, "privacy__minCohort": 100},
            {"silos": [], "siloSelector": SELECTOR, "rounds__quorum": 3},
            {"app__program": "a:c"},
            {"continueFrom": "before"},
        )
    ),
    # analysis
    {"analysis": {**ANALYSIS, "steps": [{}]}},
    {"analysis": {**ANALYSIS, "steps": [{"describe": {}}] * 31 + [{"describe": {}, "glm": {"formula": "a"}}]}},
    step("describe", by="sxe"),
    step("describe", columns=["age", "x" * 63]),
    step("describe", columns=["y", "age", "age"]),
    step("describe", crosstabs=[{"rows": "sex", "columns": "cp"}, {"rows": "x", "columns": "cp"}]),
    step("describe", crosstabs=[{"rows": "sex", "columns": "x"}]),
    step("glm", formula="y ~ age", weights="x"),
    step("survival", time="x", event="y", resolution=1),
    step("survival", time="y", event="x", resolution=1),
    step("survival", time="y", event="sex", by="x", resolution=1),
    step("survival", time="y", event="sex", formula="age", weights="x", resolution=1),
    step("trees", target="x"),
    step("trees", target="y", features=["age", "x"]),
    step("trees", target="y", features=["age", "age"]),
    step("trees", target="y", features=["age", "y"]),
    {"analysis": {**ANALYSIS, "rulesApplyTo": "Sum"}},
    {"analysis": {**ANALYSIS, "minSiloRows": 10}},
    {
        "analysis": {
            "results": "Exact",
            "columns": {"y": {}, "ill": {"from": "y", "above": 0}},
            "steps": [{"trees": {"target": "ill"}}],
        }
    },
]

# The CRD leaves these out. Most depend on a formula, a filter, the levels of a column, or the size of settings as JSON.
BY_OPERATOR: list[dict[str, Any]] = [
    *WRONG_RESULTS,
    {"app": {**SCRIPT, "args": ["--data={data}"]}},
    *(
        {"app": {**SCRIPT, "args": ["{a}"], "config": config}}
        for config in ({"data": 1}, {"a": [1]}, {"a": "--upload"})
    ),
    {
        "app": {**SCRIPT, "args": ["{a}"]},
        "silos": [{"name": "a", "dataset": "d", "config": {"a": 1}}, *silo_entries("bc", "d")],
    },
    {**TESTED, "silos": [*silo_entries("ab", "d"), TEST_SILOS[0]]},
    rounded("trees", target="y"),
    rounded("glm", formula="y ~ age", covariance=True),
    rounded("describe", weights="sex"),
    rounded("describe", weights="age", by="sex", tests=True),
    rounded("survival", time="age", event="y", weightedCurves=True),
    step("describe", weights="age"),
    step("survival", time="age", event="y", weights="age", weightedCurves=True),
    {"app": {**SCRIPT, "config": {"rate": 1}}},
    {"app__config": {"a": ["x" * 4096] * 5}},
    column(levels=[1], above=0),
    column(other=True),
    column(levels=[1, 1]),
    column(levels=[0, 1], missing=[0]),
    column(cuts=[2, 1]),
    column(labels=["low"]),
    *({"prepare": {"vocabulary": {"candidates": it}}} for it in (["a b"], [f"{n:099}" for n in range(1400)])),
    column(cuts=[1], labels=["low"]),
    column(cuts=[1], labels=[1, "1"]),
    *(column(compute=it) for it in ("a + 1", "b +")),
    column(compute="b", missing=[0]),
    column(date=True),
    step("describe", columns=["born"]),
    *(step("survival", time="y", event="sex", times=it, interval=1) for it in ([2, 1], [1.5])),
    step("survival", time="y", event="sex", times=[1]),
    step("describe", by="age"),
    step("describe", by="many"),
    step("describe", columns=["age"], correlations=True),
    *(step("describe", where=it) for it in ("age >", "aeg > 1", "sex > 'f'", "age == '5'", "sex == 'w'")),
    *(step("glm", formula=it) for it in ("y ~", "age", "y ~ aeg", "y ~ log(y)", "y ~ 0", "C(sex) ~ y", "cp ~ y")),
    *(step("glm", formula="y ~ age", offset=it) for it in ("log(", "log(cp)")),
    step("glm", formula="y ~ age - 1", adjustForSilo=True),
    step("glm", formula="y ~ many * cp * sex"),
    *(step("survival", time="y", event="sex", formula=it) for it in ("age +", "y ~ age", "y")),
    step("trees", target="one"),
    step("describe", tests=True),
    step("glm", formula="y ~ age", auc=True),
    step("survival", time="y", event="sex", robust=True),
    step("survival", time="y", event="sex", interval=3, resolution=2),
    column(compute="predict(model)"),
    step("describe", name="all", where="age > mean(all, age)"),
    {"analysis": {"columns": COLUMNS, "steps": [{"describe": {"name": "twice"}}] * 2}},
    {
        "analysis": {
            "columns": {"a": {"compute": "mean(own, a)"}},
            "steps": [{"describe": {"name": "own", "columns": ["a"]}}],
        }
    },
]

# Each kind of job is tried with each of the settings.
KINDS: dict[str, dict[str, Any]] = {
    "quorum": {"privacy__secureAggregation": "Quorum"},
    "everyone": {"privacy__secureAggregation": "Everyone"},
    "example": {"privacy__differentialPrivacy": NOISE},
    "member": {"privacy__differentialPrivacy": {**NOISE, "unit": "Member"}},
    "program": {"app__program": "a:c"},
    "analysis": {"app": {"image": "a"}, "analysis": ANALYSIS},
}
RANGED = [{"name": "accuracy", "min": 0, "max": 1, "better": "Higher"}]
SETTINGS: list[dict[str, Any]] = [
    {},
    *KINDS.values(),
    *({"strategy": runnable(name), "privacy__allowIndividualRelease": True} for name in strategies.STRATEGIES),
    *({f"rounds__{field}": number} for field in ("quorum", "updates") for number in range(2, 6)),
    *({"rounds__partialUpdates": how} for how in ("AsIs", "Rescale", "Refuse")),
    *({"strategy__weighting": how} for how in ("Examples", "Uniform")),
    *(
        {"silos": silo_entries(map(str, range(size)), "d"), "privacy__minCohort": 2, "privacy__allowSmallCohort": True}
        for size in (2, 3, 128, 129)
    ),
    {"metrics": [{"name": "loss", "min": 0, "max": 1}]},
    {"metrics": [{"name": "recall", "min": 0, "max": 2, "mean": True}]},
    *({"metrics": RANGED, "model__keep": {"metric": name}} for name in ("loss", "accuracy")),
    *({"metrics": RANGED, "rounds__stopWhen": {"metric": name, "atLeast": 0.5}} for name in ("loss", "accuracy")),
    {"strategy": {"name": "q-FedAvg", "parameters": {"clientLearningRate": 1}}},
    {"rounds__mode": "Buffered"},
    {"rounds__total": 7},
    {"compression__updates": "Int8"},
    {"compression__model": "Int8"},
    {"compression__model": "Int4"},
    {"model__localParameters": ["head.*"]},
    {"continueFrom": "before"},
    {"silos": [], "siloSelector": {"matchLabels": {"a": "b"}, "dataset": "d"}, "rounds__quorum": 3},
    {"silos": [], "pool": {"name": "phones"}, "rounds__updates": 100, "privacy__minCohort": 100},
]
