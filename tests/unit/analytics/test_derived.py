"""Derived columns and filters, against pandas, statsmodels and lifelines."""

import numpy as np
import pandas as pd
import pytest
import statsmodels.formula.api as smf
from analyses import analyse, contexts
from lifelines import CoxPHFitter

from umbel import analytics
from umbel.core.questions.in_process import run_in_process
from umbel.sdk.questions import ProgramError
from umbel.tables.errors import TableError
from umbel.tables.overview import TableOverview
from umbel.tables.settings import TableSettings
from umbel.tables.table import Table

pytestmark = pytest.mark.filterwarnings("ignore:Starting with pandas version 4.0 all arguments")  # in lifelines

DATE = {"date": True}
RAW = {
    **dict.fromkeys(("birth", "entry", "death", "seen"), DATE),
    **{name: {} for name in ("weight", "height", "cost", "id")},
    "stage": {"levels": [1, 2, 3, 4]},
    "assigned": {"levels": ["a", "b"]},
    "received": {"levels": ["none", "b", "a"]},
}
STUDY = RAW | {
    "group": {"compute": "age", "cuts": [50, 65]},  # before the column that it uses, as Kubernetes may sort them
    "age": {"compute": "years(birth, entry)"},
    "bmi": {"compute": "weight / (height / 100)^2"},
    "days": {"compute": "coalesce(death, seen) - entry"},
    "died": {"compute": "death is not missing"},
    "late": {"from": "stage", "levels": [1, 2, 3, 4], "labels": ["no", "no", "yes", "yes"]},
}


def patients(seed: int = 0, rows: int = 600) -> pd.DataFrame:
    random = np.random.default_rng(seed)

    def days(low: int, high: int) -> pd.TimedeltaIndex:
        return pd.to_timedelta(random.integers(low, high, rows), "D")

    table = pd.DataFrame({"id": np.arange(rows), "silo": np.arange(rows) % 3})
    table["entry"] = pd.Timestamp("2015-01-01") + days(0, 1500)
    table["birth"], table["seen"] = table.entry - days(11000, 31000), table.entry + days(1, 2000)
    table["death"] = (table.entry + days(1, 2000)).where(lambda death: death < table.seen)
    table["weight"], table["height"] = random.normal(80, 12, rows).round(1), random.normal(172, 9, rows).round()
    table.loc[random.choice(rows, 3), "height"] = table.loc[random.choice(rows, 25), "weight"] = np.nan
    table["cost"], table["stage"] = random.lognormal(7, 0.6, rows).round(2), random.integers(1, 5, rows)
    table["assigned"], table["received"] = random.choice(["a", "b"], rows), random.choice(["a", "b", "none"], rows)
    return table


def derived(table: pd.DataFrame) -> pd.DataFrame:
    before_birthday = table.entry.dt.strftime("%m%d") < table.birth.dt.strftime("%m%d")
    age = table.entry.dt.year - table.birth.dt.year - before_birthday
    return table.assign(
        age=age,
        group=pd.cut(age, [0, 50, 65, 200], right=False, labels=["<50", "50 to <65", ">=65"]),
        bmi=table.weight / (table.height / 100) ** 2,
        days=(table.death.fillna(table.seen) - table.entry).dt.days,
        died=table.death.notna().astype(int),
        late=table.stage.map({1: "no", 2: "no", 3: "yes", 4: "yes"}),
    )


def read(path, columns, name, **settings):
    with Table.open(path, columns, settings) as table:
        return np.concatenate([batch[name] for batch in table.batches()])


def test_a_study_from_raw_tables_equals_the_pooled_analysis(tmp_path):
    steps = (
        {"describe": {"by": "assigned", "columns": ["age", "group", "weight", "height", "bmi", "stage", "late"]}},
        {"glm": {"formula": "log(cost) ~ group + bmi + late", "where": "age >= 40 or death is missing"}},
        {"survival": {"time": "days", "event": "died", "by": "group", "formula": "age + bmi + late"}},
        {"trees": {"target": "late", "trees": 2, "depth": 2, "features": ["group", "bmi"]}},
    )
    pooled = derived(patients())
    described, model, survival, trees = analyse(tmp_path, patients(), STUDY, *steps, table={"allowTrees": True})[
        "steps"
    ]
    columns = {column["name"]: column for column in described["columns"]}
    for name in ("age", "bmi"):
        means = [group["mean"] for group in columns[name]["groups"]]
        np.testing.assert_allclose(means, pooled.groupby("assigned")[name].mean(), rtol=1e-12)
    for name in ("group", "late"):
        counts = dict(zip(columns[name]["levels"], columns[name]["all"]["counts"], strict=True))
        assert counts == pooled[name].value_counts().to_dict()
    expected = smf.ols("np.log(cost) ~ group + bmi + late", pooled[(pooled.age >= 40) | pooled.death.isna()]).fit()
    assert {row["term"]: row["estimate"] for row in model["coefficients"]} == pytest.approx(dict(expected.params), 1e-8)
    rows = pooled.assign(late=pooled.late == "yes")[["days", "died", "silo", "age", "bmi", "late"]].dropna()
    options = {"precision": 1e-13, "r_precision": 1e-16}
    cox = CoxPHFitter().fit(rows, "days", "died", strata="silo", fit_options=options)
    np.testing.assert_allclose([row["estimate"] for row in survival["cox"]["coefficients"]], cox.params_, rtol=1e-6)
    assert trees["classes"] == ["no", "yes"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("-weight^2 + 2^-1 * 3 - id / 4 / 2", lambda t: -(t.weight**2) + 1.5 - t.id / 8),
        ("-2^2 + 2^3^2 + id - -1", lambda t: 509 + t.id),
        ("weight^0", lambda t: t.weight * 0 + 1),
        (
            "log(cost) + sqrt(abs(-id)) + exp(height / 100)",
            lambda t: np.log(t.cost) + t.id**0.5 + np.exp(t.height / 100),
        ),
        ("max(weight, height - 90, 75)", lambda t: np.maximum(np.maximum(t.weight, t.height - 90), 75)),
        ("min(seen, date('2019-06-30')) - entry", lambda t: (t.seen.clip(upper="2019-06-30") - t.entry).dt.days),
        ("year(birth + 30)", lambda t: (t.birth + pd.Timedelta(30, "D")).dt.year),
        ("if(id > 0, cost / id, 0)", lambda t: (t.cost / t.id).where(t.id > 0, 0)),
        ("if(weight > 80, 1, 2)", lambda t: 2 - (t.weight.astype("Float64") > 80).astype("Float64")),
        ("id > 0 and cost / id > 3", lambda t: (t.id > 0) & (t.cost / t.id > 3)),
        (
            "weight > 80 or height > 170",
            lambda t: (t.weight.astype("Float64") > 80) | (t.height.astype("Float64") > 170),
        ),
        ("weight != 80 and id > 99", lambda t: (t.weight.astype("Float64") != 80) & (t.id > 99)),
        ("id < 9 or id > 99 and stage in [1, 4]", lambda t: (t.id < 9) | ((t.id > 99) & t.stage.isin([1, 4]))),
        ("assigned == received", lambda t: t.assigned == t.received),
        ("'b' != received and received not in ['none']", lambda t: t.received == "a"),
        ("stage > id / 150", lambda t: t.stage > t.id / 150),
        (
            "(weight is missing) + (seen > entry + 365)",
            lambda t: 1 * t.weight.isna() + ((t.seen - t.entry).dt.days > 365),
        ),
    ],
)
def test_expressions_equal_pandas(tmp_path, text, expected):
    table, columns = patients(), RAW | {"x": {"compute": text}}
    (silo,) = contexts(tmp_path, table.assign(silo=0), columns, [{"describe": {}}])
    wanted = expected(table).astype("Float64").to_numpy(np.float64, na_value=np.nan)
    np.testing.assert_allclose(read(silo.dataset.path, columns, "x"), wanted, rtol=1e-13)


def test_an_age_turns_on_the_birthday(tmp_path):
    rows = ["2000-03-01,2021-02-28", "2000-03-01,2021-03-01", "2000-02-29,2001-02-28", "2000-02-29,2001-03-01"]
    (tmp_path / "t.csv").write_text("\n".join(["a,b", *rows, "1931-12-31,1969-12-30", ",2000-01-01"]))
    ages = read(tmp_path / "t.csv", {"a": DATE, "b": DATE, "x": {"compute": "years(a, b)"}}, "x")
    np.testing.assert_array_equal(ages, [20, 21, 0, 1, 37, np.nan])


@pytest.mark.parametrize("form", ["%Y-%m-%d", "%d.%m.%Y", "%m/%d/%Y", "%Y/%m/%d 23:59", "parquet", "xlsx"])
def test_dates_in_every_form(tmp_path, form):
    table, path = patients(rows=40)[["id", "birth", "death"]], tmp_path / "table"
    table.loc[0, "birth"] = pd.Timestamp("1960-03-04")  # only a later row shows the order
    if form == "parquet":
        table.to_parquet(path)
    elif form == "xlsx":
        table.to_excel(path := tmp_path / "table.xlsx", index=False)
    else:
        table.to_csv(path, index=False, date_format=form)
    for name in ("birth", "death"):
        np.testing.assert_array_equal(read(path, {name: DATE}, name), (table[name] - pd.Timestamp("1970")).dt.days)


@pytest.mark.parametrize("code", ["9999-12-31", "31.12.9999", "12/31/9999"])
@pytest.mark.parametrize("cell", ["9999-12-31", "9999-12-31 00:00:00", "31/12/9999", "12/31/9999"])
def test_a_date_in_missing_matches_in_every_notation(tmp_path, code, cell):
    (path := tmp_path / "t.csv").write_text(f"id,day\n1,{cell}\n2,02.01.1970\n3,25.01.1970\n")
    np.testing.assert_array_equal(read(path, {"day": DATE | {"missing": [code]}}, "day"), [np.nan, 1, 24])


def test_a_site_sets_the_order_of_dates_and_a_code_proves_none(tmp_path):
    (path := tmp_path / "t.csv").write_text("id,day\n1,31/12/9999\n2,02/01/1970\n3,-9\n")
    columns = {"day": {"date": True, "missing": ["31/12/9999", -9]}}
    with pytest.raises(TableError, match="set `dateOrder`"):
        read(path, columns, "day")
    np.testing.assert_array_equal(read(path, columns, "day", dateOrder="MonthFirst"), [np.nan, 31, np.nan])
    with Table.open(path, columns, {"dateOrder": "DayFirst"}) as table:
        assert TableOverview.of_table(table, 1).columns[0].content == "dates from 1970-01-02 to 1970-01-02"


@pytest.mark.parametrize(
    ("cells", "columns", "for_the_hub", "in_the_silo"),
    [
        (["03/04/1987"], {"a": DATE}, "AmbiguousDate (a)", "row 2, column a: '03/04/1987' can have the day or"),
        (
            ["25/04/1987", "04/25/1987"],
            {"a": DATE},
            "AmbiguousDate (a)",
            "row 3, column a: '04/25/1987' does not match",
        ),
        (["03/04/87"], {"a": DATE}, "NotADate (a)", "'03/04/87' is not a date"),
        (["31987"], {"a": DATE}, "NotADate (a)", "'31987' is not a date"),
        (["1", "87"], {"a": {"levels": [1, 2], "labels": ["x", "y"]}}, "UnknownLevel (a)", "'87' is not one of"),
        (["87", "0"], {"a": {}, "b": {"compute": "1 / a"}}, "NotComputable (b: a division by zero)", "row 3: the"),
        (["-87"], {"a": {}, "b": {"compute": "log(a)"}}, "NotComputable (b: the logarithm of", "row 2: the"),
        (["987"], {"a": {}, "b": {"compute": "exp(a)"}}, "NotComputable (b: a number that is too large)", "row 2"),
    ],
)
def test_bad_values_name_the_column_and_stay_in_the_silo(tmp_path, cells, columns, for_the_hub, in_the_silo):
    table = pd.DataFrame({"a": cells, "silo": 0})
    (silo,) = contexts(tmp_path, table, columns | {"silo": {}}, [{"describe": {}}], min_cohort=1)
    with pytest.raises(ProgramError) as at_hub:
        run_in_process(analytics.program, analytics.app, [silo])
    assert for_the_hub in str(at_hub.value)
    assert "87" not in str(at_hub.value)
    with pytest.raises(TableError) as local:
        read(silo.dataset.path, columns, "a")
    assert in_the_silo in local.value.text


def test_a_computed_column_needs_its_inputs_on_offer():
    site = TableSettings(columns=["weight", "bmi"], allow_exact_results=True)
    assert site.refusal({"columns": {"weight": {}, "double": {"compute": "2 * weight"}}}) is None
    assert "does not offer hiv" in site.refusal({"columns": {"hiv": {}, "bmi": {"compute": "hiv"}}})


@pytest.mark.parametrize(("seed", "rows"), [(1, 150), (2, 150), (3, 300), (4, 5000)])
def test_an_ordinary_table_of_related_columns_is_published(tmp_path, seed, rows):
    columns = STUDY | {"logged": {"compute": "log(cost)"}, "obese": {"compute": "bmi", "cuts": [30]}}
    steps = {"describe": {"by": "assigned"}}, {"survival": {"time": "days", "event": "died", "by": "group"}}
    result = analyse(tmp_path, patients(seed, rows), columns, *steps)
    assert [step["failed"] for step in result["steps"] if "failed" in step] == []
