"""A few rows are planted so that only two steps together reveal them, for each pair of kinds of steps.

As in test_planted_rows.py, the reader knows all columns but the outcome, turns every published number into a weighted
sum of the outcome, and solves for the planted rows. The same reader succeeds when the steps run as separate jobs.
"""

from __future__ import annotations

import itertools
import json
import re
from functools import partial
from typing import NamedTuple

import numpy as np
import pandas as pd
import patsy
import pytest
from analyses import analyse, contexts
from scipy.special import expit

from umbel import analytics
from umbel.analytics.report import text
from umbel.core.questions.in_process import run_in_process
from umbel.sdk.questions import Refusal, SilosRefused

TWO = {"levels": [0, 1]}
COLUMNS = {name: {} for name in ("y", "x", "t", "few", "a_number", "b_number")} | {"a": TWO, "b": TWO}
KINDS = ("means", "linear", "logistic", "curves", "correlation", "crosstab", "trees")
PLANTED_SIZES = (1, 4, 10)


def list_pairs() -> list[tuple[str, str]]:
    pairs = []
    for number, (first, second) in enumerate(itertools.combinations_with_replacement(KINDS, 2)):
        if (first, second) == ("correlation", "crosstab"):  # no column can be in both
            continue
        # Cover both orders.
        pairs.append((second, first) if number % 2 else (first, second))
    return pairs


PAIRS = list_pairs()


def step_of(kind: str, group: str, **more) -> dict:
    name, settings = {
        "means": ("describe", {"columns": ["y"], "by": group}),
        "linear": ("glm", {"formula": f"y ~ {group} + x"}),
        "logistic": ("glm", {"formula": f"y ~ {group} + t", "family": "Binomial"}),
        "curves": ("survival", {"time": "t", "event": "y", "by": group}),
        "correlation": ("describe", {"columns": ["y", f"{group}_number"], "correlations": True}),
        "crosstab": ("describe", {"columns": ["t" if more else "x"], "crosstabs": [{"rows": group, "columns": "y"}]}),
        "trees": ("trees", {"target": "y", "features": ["x"], "trees": 1, "depth": 1}),
        "cox": ("survival", {"time": "t", "event": "y", "formula": f"{group} + x"}),
        "within": ("glm", {"formula": f"y ~ {group} + x", "adjustForSilo": True}),
    }[kind]
    return {name: settings | more}


def table_of(seed: int, size: int) -> pd.DataFrame:
    """The groups a and b differ only in the planted rows."""
    random, count = np.random.default_rng(seed), 240
    rows = pd.DataFrame({"x": random.normal(size=count), "t": random.uniform(1, 9, count)})
    rows = rows.assign(y=random.integers(0, 2, count), a=random.integers(0, 2, count), silo=rows.index % 3)
    rows["few"] = 1 * rows.index.isin(random.choice(np.flatnonzero(rows.a == 0), size, False))
    return rows.assign(b=rows.a + rows.few, a_number=rows.a, b_number=rows.a + rows.few)


def published_sums(rows: pd.DataFrame, step: dict, files: dict):
    """Yields weights for the step's rows, and the sum of y with these weights."""
    everyone = pd.Series(1.0, rows.index)
    if step["step"] == "glm":
        design = patsy.dmatrix(step["formula"].partition("~")[2], rows, return_type="dataframe")
        if step["adjustForSilo"]:
            design = (design - design.groupby(rows.silo).transform("mean")).drop(columns="Intercept")
        fitted = design @ pd.Series({it["term"].removesuffix("[T.1]"): it["estimate"] for it in step["coefficients"]})
        yield from ((it, it @ (expit(fitted) if step["family"] == "Binomial" else fitted)) for _, it in design.items())
    elif step["step"] == "survival":
        yield from ((rows[step["by"]] == it["level"], it["events"]) for it in step["curves"])
    elif step["step"] == "trees":
        start = json.loads(files[step["file"]])["learner"]["learner_model_param"]["base_score"]
        yield everyone, float(start.strip("[]")) * len(rows)
    elif step["crosstabs"]:
        (table,) = step["crosstabs"]
        yield everyone, table["columnTotals"][1]
        yield from ((rows[table["rows"]] == level, table["counts"][level][1]) for level in (0, 1))
    elif "by" in step:
        for level, it in enumerate(step["columns"][0]["groups"]):
            yield rows[step["by"]] == level, it["mean"] * it["count"] if "mean" in it else it["counts"][1]
    else:
        outcome, partner = step["columns"][0]["all"], rows[step["columns"][1]["name"]]
        yield everyone, outcome["mean"] * len(rows)
        if (r := step["correlations"]["values"][0][1]) is not None:
            yield partner - partner.mean(), r * outcome["std"] * partner.std() * (len(rows) - 1)


def recovers(rows: pd.DataFrame, *outcomes, slope: float = 1, shift: float = 0) -> bool:
    """A step with a title is about ``slope * y + shift``."""
    weights = []
    sums = []
    for outcome in outcomes:
        for step in outcome.result["steps"]:
            if "failed" in step:
                continue
            for of_step, total in published_sums(rows.query(step["where"] or "t > 0"), step, outcome.files):
                if total is not None:
                    weights.append(of_step.astype(float).reindex(rows.index, fill_value=0))
                    sums.append((total - shift * of_step.sum()) / slope if step["title"] else total)
    weights = np.array(weights)
    # Look for a combination of the published sums whose weights are 1 in the planted rows, and 0 elsewhere.
    combination = np.linalg.lstsq(weights.T, rows.few, rcond=1e-10)[0]
    return np.allclose(combination @ weights, rows.few) and abs(combination @ sums - rows.y @ rows.few) < 1e-3


def run(folder, rows, *steps, columns=COLUMNS, settings=None, program=analytics.program, **more):
    silos = contexts(folder, rows, columns, list(steps), settings, table={"allowTrees": True})
    return run_in_process(program, analytics.app, silos, **more)


@pytest.mark.parametrize("pair", PAIRS, ids="-".join)
def test_two_steps_do_not_give_the_planted_rows(pair: tuple[str, str], tmp_path) -> None:
    """The steps of some pairs differ in their rows, and those of the others in their groups."""
    seed = PAIRS.index(pair)
    first, second = pair
    rows = table_of(seed, PLANTED_SIZES[seed % 3])
    by_filter = "trees" in pair or first > second  # trees have no groups; the alphabet splits the other pairs
    steps = step_of(first, "a"), step_of(second, "a", where="few == 0") if by_filter else step_of(second, "b")
    job = partial(run, tmp_path, rows, columns=COLUMNS | ({"y": TWO} if "crosstab" in pair else {}))
    assert recovers(rows, *map(job, steps))
    outcome = job(*steps)
    assert not recovers(rows, outcome)
    assert "trees-2.json" not in outcome.files or "failed" not in outcome.result["steps"][1]
    if "crosstab" in pair or ("correlation" in pair and not by_filter):
        assert not any("failed" in it for it in outcome.result["steps"])
        assert "Withheld" in text(outcome.result)


class Recoding(NamedTuple):
    """The kinds of a step about y and of one about z, and the column z, which equals slope * y + shift."""

    first: str
    second: str
    column: dict
    slope: float
    shift: float


RECODED = [
    Recoding("means", "linear", {"compute": "2 * y + 1"}, slope=2, shift=1),
    Recoding("linear", "means", {"compute": "y / 1000 + 273"}, slope=0.001, shift=273),
    Recoding("linear", "logistic", {"from": "Y"}, slope=1, shift=0),
    Recoding("curves", "logistic", {"from": "y", "levels": [1, 0], "labels": ["dead", "alive"]}, slope=-1, shift=1),
    Recoding("logistic", "curves", {"compute": "y == 0"}, slope=-1, shift=1),
    Recoding("linear", "crosstab", {"from": "y", "above": 0.5}, slope=1, shift=0),
    Recoding("means", "correlation", {"compute": "if(y > 0, 5, 2)"}, slope=3, shift=2),
    Recoding("linear", "trees", {"compute": "3 * y"}, slope=3, shift=0),
]


def about(response: str, step: dict) -> dict:
    """Returns the step with another column in place of y."""
    return json.loads(re.sub(r"\by\b", response, json.dumps(step)))


@pytest.mark.parametrize("seed", range(len(RECODED)))
def test_a_recoded_outcome_does_not_give_the_planted_rows(seed: int, tmp_path) -> None:
    first, second, column, slope, shift = RECODED[seed]
    rows = table_of(seed, PLANTED_SIZES[seed % 3])
    where = "few == 0" if second == "trees" else None
    steps = step_of(first, "a"), about("z", step_of(second, "b", title="recoded", where=where))
    job = partial(run, tmp_path, columns=COLUMNS | {"z": column})
    reader = partial(recovers, slope=slope, shift=shift)
    assert reader(rows, *(job(rows, step) for step in steps))
    assert not reader(rows, job(rows, *steps))
    assert not any(it.keys() & {"failed", "withheld"} for it in job(table_of(seed, 30), *steps).result["steps"])


@pytest.mark.parametrize(
    ("kinds", "responses", "refused"),
    [
        (("means", "linear"), ("logged", "log(t)"), True),
        (("means", "linear"), ("thirds", "late"), True),
        (("cox", "cox"), ("y", "alias"), True),
        (("within", "within"), ("y", "alias"), True),
        (("means", "linear"), ("t", "log(t)"), False),
        (("means", "linear"), ("t", "late"), False),
    ],
)
def test_columns_are_compared_if_the_sums_of_one_give_those_of_the_other(kinds, responses, refused, tmp_path) -> None:
    columns = {"logged": {"compute": "log(t)"}, "late": {"compute": "t >= 6"}, "thirds": {"from": "t", "cuts": [3, 6]}}
    steps = map(about, responses, map(step_of, kinds, "ab"))
    _, second = analyse(tmp_path, table_of(0, 2), COLUMNS | columns | {"alias": {"from": "y"}}, *steps)["steps"]
    if refused:
        assert "together with step 1" in second["failed"]
    else:
        assert "failed" not in second


@pytest.mark.parametrize("size", [1, 4, 10])
@pytest.mark.parametrize("baselines", ["published", "balanced", "unknown"])
def test_a_model_within_silos_is_refused_only_if_it_gives_the_planted_rows(baselines: str, size: int, tmp_path) -> None:
    """The silos' baselines cancel if b has the same share in all of them, as after a stratified randomization."""
    rows = table_of(size, size)
    if baselines == "balanced":
        rows["b"] = 1 * rows.index.isin(rows.sort_values("few").groupby("silo").tail(40).index)
        rows["a"] = rows.b - rows.few
    steps = [step_of("means", "a"), step_of("within", "b")]
    if baselines == "published":
        steps.insert(0, step_of("means", "silo"))
    job = partial(run, tmp_path, rows, columns=COLUMNS | {"silo": {"levels": [0, 1, 2]}})
    outcome = job(*steps)
    is_revealing = baselines != "unknown"
    assert recovers(rows, *map(job, steps)) == is_revealing
    assert ("failed" in outcome.result["steps"][-1]) == is_revealing
    assert not recovers(rows, outcome)


@pytest.mark.parametrize("outcome", [{}, TWO])
def test_steps_that_differ_by_enough_rows_are_all_published(outcome: dict, tmp_path) -> None:
    kinds = [it for it in (*KINDS, "cox", "within") if it != ("correlation" if outcome else "crosstab")]
    steps = [step_of(kind, group) for kind in kinds for group in "ab"]
    result = run(tmp_path, table_of(0, 30), *steps, columns=COLUMNS | {"y": outcome}).result
    assert not any(it.keys() & {"failed", "withheld", "unchecked"} for it in result["steps"])


@pytest.mark.parametrize("kind", ["cox", "within"])
def test_models_within_silos_are_compared_with_each_other(kind: str, tmp_path) -> None:
    _, second = analyse(tmp_path, table_of(0, 2), COLUMNS, step_of(kind, "a"), step_of(kind, "b"))["steps"]
    assert "together with step 1 it would reveal the y of fewer than 11 rows; their terms" in second["failed"]


def test_a_study_with_a_few_missing_values_is_told_its_filter(tmp_path) -> None:
    rows = table_of(1, 3)
    rows["x"] = rows.x.mask(rows.few == 1)

    def failures(**where) -> list[str | None]:
        models = ({"glm": {"formula": it, "family": "Binomial", **where}} for it in ("y ~ a", "y ~ a + t + x"))
        steps = step_of("means", "a", columns=["y", "t", "x"], **where), *models, step_of("cox", "a", **where)
        return [it.get("failed") for it in analyse(tmp_path, rows, COLUMNS, *steps)["steps"]]

    means, crude, adjusted, cox = failures()
    assert means is crude is cox is None
    assert '"x is not missing"' in adjusted
    assert not any(failures(where="x is not missing"))


def test_a_study_whose_model_loses_a_small_silo_is_told_the_minimum(tmp_path) -> None:
    rows = table_of(1, 0)
    rows.loc[:10, "silo"] = 3
    job = partial(analyse, tmp_path, rows, COLUMNS, step_of("means", "a"), {"glm": {"formula": "y ~ a + t + x"}})
    assert "set `minSiloRows: 12`" in job()["steps"][1]["failed"]
    assert job(settings={"minSiloRows": 12})["steps"][1]["rows"] == 229


def test_a_center_of_four_stays_hidden_in_the_sum_and_after_a_restart(tmp_path) -> None:
    rows = table_of(2, 4)
    rows.loc[rows.few == 1, "silo"] = 3
    steps = step_of("correlation", "b"), step_of("linear", "a"), step_of("logistic", "b")
    job = partial(run, tmp_path, rows, *steps, settings={"rulesApplyTo": "Sum"})
    outcome = job(keep_saved=True)
    assert not recovers(rows, outcome)
    assert outcome.result["steps"][0]["withheld"] == [{"part": "correlation", "columns": ["b_number", "y"]}]
    assert all(job(state=state).result == outcome.result for state in outcome.saved)


def without_questions(prefix: str):
    def program(silos, ctx):
        class Earlier:
            def __len__(self) -> int:
                return len(silos)

            def sum(self, name, /, **payload):
                if name.startswith(prefix):
                    raise SilosRefused(name, {"silo-1": Refusal("UnknownQuestion")})
                return silos.sum(name, **payload)

        return analytics.program(Earlier(), ctx)

    return program


def test_silos_that_know_no_recodings_still_compare_by_name(tmp_path) -> None:
    steps = step_of("means", "a"), step_of("within", "a"), step_of("linear", "b")
    _, within, last = run(tmp_path, table_of(0, 2), *steps, program=without_questions("union_rec")).result["steps"]
    assert within["unchecked"] is True
    assert "together with step 1" in last["failed"]


def test_silos_without_the_newer_questions_keep_the_older_checks(tmp_path) -> None:
    program = without_questions("union_")
    steps = step_of("correlation", "a"), step_of("linear", "a"), step_of("means", "a", where="few == 0")
    first, model, last = run(tmp_path, table_of(0, 2), *steps, program=program).result["steps"]
    assert first["correlations"]["values"][0][1] is not None
    assert first["unchecked"] is model["unchecked"] is True
    assert "its rows differ from those of step 1" in last["failed"]


def test_a_standard_deviation_does_not_give_the_planted_row(tmp_path) -> None:
    rows, columns = table_of(0, 1), COLUMNS | {"root": {"compute": "sqrt(t * (1 - few))"}}
    job = partial(analyse, tmp_path, rows, columns, step_of("means", "a", columns=["t", "root"], tests=True))
    plain, root = (it["all"] for it in job(min_examples=1)["steps"][0]["columns"])
    assert 240 * (plain["mean"] - root["mean"] ** 2) - 239 * root["std"] ** 2 == pytest.approx(rows.t @ rows.few)
    result = job()
    plain, root = (it["all"] for it in result["steps"][0]["columns"])
    assert "std" in plain
    assert "std" not in root
    assert "the statistics of root" in text(result)


def test_two_correlations_of_one_step_do_not_give_the_planted_row(tmp_path) -> None:
    step = step_of("correlation", "a", columns=["y", "x", "a_number", "b_number"])
    (described,) = analyse(tmp_path, table_of(0, 1), COLUMNS, step)["steps"]
    with_y = zip(described["correlations"]["columns"], described["correlations"]["values"][0], strict=True)
    assert [name for name, r in with_y if r is None] == ["b_number"]


def test_leaves_give_the_targets_to_a_reader_who_knows_the_features(tmp_path) -> None:
    """The manual warns of this. A leaf's value is 0.1 times the sum of its residuals, over its rows plus 1."""
    rows = table_of(0, 0).assign(y=lambda it: it.x + np.random.default_rng(1).normal(size=len(it)))
    files = run(tmp_path, rows, {"trees": {"target": "y", "features": ["x", "t", "a_number"]}}).files
    model = json.loads(files["trees-1.json"])["learner"]
    features = rows[model["feature_names"]].to_numpy(np.float32)
    predicted, leaves, sums = np.full(len(rows), float(model["learner_model_param"]["base_score"])), [], []
    for tree in model["gradient_booster"]["model"]["trees"]:
        members = {0: np.ones(len(rows), bool)}
        for node, left in enumerate(tree["left_children"]):
            in_node, value = members[node], tree["split_conditions"][node]
            if left > 0:
                below = features[:, tree["split_indices"][node]] < np.float32(value)
                members |= {left: in_node & below, left + 1: in_node & ~below}
            else:
                leaves.append(1.0 * in_node)
                sums.append(predicted[in_node].sum() + 10 * value * (in_node.sum() + 1))
                predicted[in_node] += value
    assert min(map(sum, leaves)) >= 11
    recovered_targets, *_ = np.linalg.lstsq(np.array(leaves), sums, rcond=1e-9)
    assert (abs(recovered_targets - rows.y) < 1e-4).mean() > 0.5


def test_a_step_with_other_rows_does_not_hide_a_recoding(tmp_path) -> None:
    rows = table_of(0, 2).assign(t=lambda it: it.t.mask(it.few == 1, 3.0))
    earlier = step_of("means", "a"), step_of("means", "a", where="t < 7")
    last = about("z", step_of("linear", "b", title="recoded", where="t < 7"))
    job = partial(run, tmp_path, rows, columns=COLUMNS | {"z": {"compute": "if(t < 7, 2 * y, 0)"}})
    assert recovers(rows, job(*earlier), job(last), slope=2)
    assert not recovers(rows, job(*earlier, last), slope=2)
