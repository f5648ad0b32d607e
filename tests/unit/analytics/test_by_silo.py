"""Each silo's estimates equal those of statsmodels and lifelines on its rows, and obey the thresholds there."""

from dataclasses import replace
from xml.etree import ElementTree

import numpy as np
import pandas as pd
import pytest
import statsmodels.formula.api as smf
import yaml
from analyses import COHORT, analyse, cohort, contexts, rounded
from lifelines import CoxPHFitter
from statsmodels.stats.meta_analysis import combine_effects

import umbel
from umbel import analytics
from umbel.analytics.by_silo import heterogeneity
from umbel.analytics.report import frames, page, text
from umbel.analytics.report.export import export
from umbel.analytics.rounded import numbers
from umbel.core.questions.in_process import run_in_process
from umbel.sdk.questions import SilosRefused

pytestmark = pytest.mark.filterwarnings("ignore:Starting with pandas version 4.0")  # in lifelines
STEPS = (
    {"describe": {"columns": ["cost", "stage"]}},
    {"glm": {"formula": "treated ~ age + stage", "adjustForSilo": True}},
    {"survival": {"time": "days", "event": "died", "formula": "treated + age"}},
)
NAMES = ["silo-1", "silo-2", "silo-3"]


def shown(frame):
    return frame.estimate.dropna().index.tolist()


@pytest.mark.parametrize(("run", "is_rounded"), [(analyse, True), (rounded, False)])
def test_the_estimates_are_those_of_each_silo_alone(tmp_path, monkeypatch, run, is_rounded):
    if not is_rounded:
        monkeypatch.setattr(numbers, "step_above", lambda least: 0.0)
    table = cohort()
    found = frames(run(tmp_path, table, COHORT, *STEPS, by_silo=True))
    for name, (_, rows) in zip(NAMES, table.groupby("silo"), strict=True):
        logistic = smf.logit("treated ~ stage + age", rows).fit(disp=False)
        cox = CoxPHFitter().fit(rows, "days", "died", formula="treated + age", fit_options={"precision": 1e-12})
        for kind, terms, estimates, errors in (
            ("describe", ["cost"], [rows.cost.mean()], np.array([rows.cost.sem()])),
            ("glm", logistic.params.index[1:], logistic.params[1:], logistic.bse[1:].to_numpy()),
            ("survival.cox", ["treated[T.1]", "age"], cox.params_, cox.standard_errors_.to_numpy()),
        ):
            own = found[f"{kind}.bySilo"].xs(name, level="silo").loc[terms]
            moved = abs(own.estimate.to_numpy() - np.asarray(estimates)) / errors
            assert (moved < 0.5).all()
            assert (moved.max() > 1e-4) == is_rounded
            assert own.standardError.to_numpy() == pytest.approx(errors, rel=0.25 if is_rounded else 1e-4)


@pytest.mark.filterwarnings("ignore:invalid value")  # statsmodels lets tau² be negative
@pytest.mark.parametrize("spread", [0.1, 3])
def test_heterogeneity_equals_statsmodels(spread):
    random = np.random.default_rng(0)
    estimates, errors = random.normal(0, spread, 7), random.uniform(0.3, 1.5, 7)
    expected = combine_effects(estimates, errors**2, method_re="dl")
    found = heterogeneity("abcdefgh", np.append(estimates, 0), np.append(errors, 0), np.zeros(8))
    assert [found[key] for key in ("q", "p", "iSquared", "tauSquared", "degreesOfFreedom")] == pytest.approx(
        [expected.q, expected.test_homogeneity().pvalue, max(0, expected.i2), max(0, expected.tau2), 6]
    )


@pytest.mark.parametrize("run", [analyse, rounded])
def test_the_silo_with_the_wrong_unit_is_named(tmp_path, run):
    table = cohort().assign(weight=np.random.default_rng(1).normal(3200, 500, 600), year=2020)
    table.loc[table.silo == 1, "weight"] /= 1000
    columns = {"weight": {"label": "Birth weight (g)"}, "age": {}, "year": {}}
    result = run(tmp_path, table, columns, {"describe": {}}, by_silo=True)
    weight, age, year = (entry["heterogeneity"] for entry in result["steps"][0]["bySilo"])
    assert weight["mostDifferent"] == "silo-2"
    assert age["mostDifferent"] is None
    assert year is None, "a constant has no heterogeneity"
    assert weight["iSquared"] > 0.99
    assert any(line.startswith("Birth weight (g)") and line.endswith("silo-2") for line in text(result).splitlines())
    assert "By silo, Birth weight (g)" in page("study", result)
    [plot] = [path for path in export(result, tmp_path / "paper") if "by-silo-birth" in path.name]
    squares = {box[0].text: float(box.get("x")) for box in ElementTree.parse(plot).iterfind(".//{*}rect")}
    assert squares["silo-2"] + 200 < min(squares["silo-1"], squares["silo-3"])


def test_a_term_with_few_events_in_one_silo_is_hidden_there(tmp_path):
    table = cohort()
    table.loc[table[(table.silo == 2) & (table.stage == "III") & (table.died == 1)].index[4:], "died"] = 0
    result = rounded(tmp_path, table, COHORT, {"glm": {"formula": "died ~ stage", "family": "Binomial"}}, by_silo=True)
    own = frames(result)["glm.bySilo"]
    assert [place for place in own.index if place not in shown(own)] == [("stage[T.III]", "silo-3")]
    assert frames(result)["glm.heterogeneity"].degreesOfFreedom.tolist() == [2, 1]


def test_a_silo_without_the_reference_level_has_no_coefficients(tmp_path):
    table = cohort().query("silo != 0 or stage != 'I'")
    result = rounded(tmp_path, table, COHORT, {"glm": {"formula": "cost ~ stage"}}, by_silo=True)
    assert {silo for _, silo in shown(frames(result)["glm.bySilo"])} == {"silo-2", "silo-3"}


def test_rules_on_the_sum_do_not_publish_a_small_silo(tmp_path):
    table = cohort()
    table.loc[:9, "silo"] = 3
    result = analyse(tmp_path, table, COHORT, STEPS[0], settings={"rulesApplyTo": "Sum"}, by_silo=True)
    assert result["steps"][0]["silos"] == 4
    assert shown(frames(result)["describe.bySilo"]) == [("cost", name) for name in NAMES]


def test_a_silo_counts_persons_and_clusters_its_errors(tmp_path, monkeypatch):
    monkeypatch.setattr(numbers, "step_above", lambda least: 0.0)
    table = cohort().assign(id=lambda it: it.cost.rank() // 12)
    table = pd.concat([table, table[:40].assign(silo=3, id=lambda it: it.index % 10)])
    own = frames(rounded(tmp_path, table, COHORT, STEPS[0], person="id", by_silo=True))["describe.bySilo"]
    rows = table[table.silo == 0]
    expected = smf.ols("cost ~ 1", rows).fit(cov_type="cluster", cov_kwds={"groups": rows.id})
    assert own.standardError["cost", "silo-1"] == pytest.approx(expected.bse.iloc[0])
    assert shown(own) == [("cost", name) for name in NAMES]


def test_a_weighted_model_uses_the_pooled_propensity_score(tmp_path):
    table, columns = cohort(), COHORT | {"ipw": {"compute": "if(treated == 1, 1 / predict(p), 1 / (1 - predict(p)))"}}
    steps = [{"glm": {"name": "p", "formula": "treated ~ age"}}, {"describe": {"columns": ["age"], "weights": "ipw"}}]
    steps.append({"glm": {"formula": "cost ~ treated", "weights": "ipw", "robust": True}})
    found = frames(rounded(tmp_path, table, columns, *steps, by_silo=True))
    score = smf.logit("treated ~ age", table).fit(disp=False).predict()
    rows = table.assign(ipw=np.where(table.treated, 1 / score, 1 / (1 - score))).query("silo == 0")
    expected = smf.wls("cost ~ treated", rows, weights=rows.ipw).fit(cov_type="HC0")
    assert found["glm2.bySilo"].estimate.iloc[0] == pytest.approx(expected.params.treated, abs=expected.bse.treated / 4)
    assert "describe.bySilo" not in found


@pytest.mark.parametrize("command", ["simulate", pytest.param("run", marks=pytest.mark.process)])
def test_a_manifest_asks_for_them_also_under_secure_aggregation(tmp_path, command):
    table, names = cohort(), ["west", "east", "north"]
    table["cost"] += 100 * table.silo
    data = {name: silo.dataset.path for name, silo in zip(names, contexts(tmp_path, table, COHORT, STEPS), strict=True)}
    spec = {"results": {"bySilo": True}, "privacy": {"secureAggregation": "Everyone"}}
    spec["analysis"] = {"columns": {"cost": {}}, "steps": [{"describe": {}}]}
    spec["silos"] = [{"name": name, "dataset": name} for name in names]
    job = {"apiVersion": "umbel.dev/v1alpha1", "kind": "FederatedJob", "metadata": {"name": "costs"}, "spec": spec}
    (path := tmp_path / "job.yaml").write_text(yaml.safe_dump(job))
    run = getattr(umbel, command)(path, data=data, out=tmp_path / "run", quiet=True)
    means = dict(zip(names, table.groupby("silo").cost.mean(), strict=True))
    assert run.tables["describe.bySilo"].estimate["cost"].to_dict() == pytest.approx(means, abs=0.2)


def test_nothing_is_named_without_consent(tmp_path):
    assert "silo-1" not in str(analyse(tmp_path, cohort(), COHORT, STEPS[0]))
    first, *others = contexts(tmp_path, cohort(), COHORT, [STEPS[0]])
    with pytest.raises(SilosRefused, match="silo-2, silo-3 refused own_estimates: NotApproved"):
        run_in_process(analytics.program, analytics.app, [replace(first, by_silo=True), *others])
