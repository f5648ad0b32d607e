"""No combination of withheld results crashes the report, the export or the console."""

import re
import tempfile
from functools import partial
from pathlib import Path

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from umbel import metrics
from umbel.analytics.report.training_export import export_training
from umbel.errors import CliError
from umbel.report import records
from umbel.report.by_silo import by_silo_lines
from umbel.report.page import render
from umbel.runner.progress import describe_results, measured

from .releasing import make_job, release, release_rounds, report_of

# Each has a function and its arrays, given the outcomes and the risks.
MEASURES = {
    "auc": lambda ill, risk: (metrics.auc, ill, risk),
    "logit_auc": lambda ill, risk: (metrics.auc, ill, 9 * risk - 3),
    "rule_auc": lambda ill, risk: (metrics.auc, ill, 1.0 * (risk > 0.5)),
    "area": lambda ill, risk: (metrics.average_precision, ill, risk),
    "recall": lambda ill, risk: (metrics.recall, ill, risk > 0.5),
    "accuracy": lambda ill, risk: (metrics.mean, ill == (risk > 0.5)),
    "error": lambda ill, risk: (metrics.mean, 1000 * abs(ill - risk)),
    "rmse": lambda ill, risk: (metrics.rmse, ill, risk),
    "stratified": lambda ill, risk: (metrics.stratified_auc, ill, risk),
    "concordance": lambda ill, risk: (metrics.concordance, np.arange(len(ill)) % 50, ill, risk),
    "gain": lambda ill, risk: (partial(metrics.concordance, minus=risk.round(1)), np.arange(len(ill)), ill, risk),
    "plain": lambda ill, risk: (lambda values: float(np.sum(values)), risk),
}
ADDITIVE = MEASURES.keys() - {"stratified", "concordance", "gain", "plain"}
NAMES = st.lists(st.sampled_from(sorted(MEASURES)), min_size=1, max_size=4, unique=True)


def draw_evaluation(random: np.random.Generator, names: list[str], *, subgroups: bool = False) -> tuple[int, dict]:
    """Returns one silo's evaluation, which may be small, have a rare outcome, or lack values and metrics."""
    size = int(random.choice([11, 40, 150], p=[0.1, 0.2, 0.7]))
    shapes = [random.random(size), np.full(size, 0.4), random.random(size) / 30, 1 - random.random(size) ** 4 / 2]
    risk = shapes[random.choice(4, p=[0.7, 0.1, 0.1, 0.1])]
    ill = risk > 0.5 if random.random() < 0.1 else random.random(size) < risk
    levels = random.choice(["x", "y", "z"], size, p=[0.5, 0.45, 0.05])
    values = {}
    for name in names:
        rows = slice(random.choice([0, 1, size // 2, size - 5, size], p=[0.8, 0.08, 0.04, 0.04, 0.04]), None)
        function, *arrays = MEASURES[name](ill[rows], risk[rows])
        if subgroups and name in ADDITIVE:
            values[name] = metrics.by_subgroup(function, *arrays, groups={"g": levels[rows]})
        elif random.random() < 0.95 or subgroups or not values:
            values[name] = function(*arrays)
    return size - (size > 11 and not subgroups and random.random() < 0.05), values


def show_everything(history: list[records.Record]) -> None:
    report = report_of(*history)
    texts = [render(report), measured(report.total, history), *by_silo_lines(history), *describe_results(None, history)]
    with tempfile.TemporaryDirectory() as folder:
        try:
            texts += (file.read_text("utf-8") for file in export_training(report, Path(folder), "study"))
        except CliError as error:
            texts.append(str(error))
    assert not re.search(r"\b(None|nan|inf)\b", " ".join(texts))


@given(NAMES, st.integers(1, 5), st.booleans(), st.booleans(), st.integers(0, 2**32))
def test_an_evaluation_job(names, silos, by_silo, subgroups, seed):
    random = np.random.default_rng(seed)
    subgroups = subgroups and silos != 2 and bool(ADDITIVE & set(names))
    results = {"bySilo": by_silo or silos < 3} | ({"subgroups": {"g": ["x", "y", "z"]}} if subgroups else {})
    evaluations = [draw_evaluation(random, names, subgroups=subgroups) for _ in range(silos)]
    show_everything([release(evaluations, results=results).record])


@given(NAMES, NAMES, st.integers(1, 4), st.booleans(), st.sampled_from(["Unchanged", "Changed"]), st.integers(0, 2**32))
def test_a_training_with_test_silos_and_a_closing_round(first, last, test_silos, by_silo, closing, seed):
    random = np.random.default_rng(seed)
    roles = dict.fromkeys("abc", "Train") | dict.fromkeys("defg"[:test_silos], "Evaluate")
    results = {"bySilo": by_silo or test_silos < 3}
    job = make_job(roles, MEASURES, app={"script": "train.py"}, rounds={"total": 2}, results=results)
    rounds = [
        {silo: draw_evaluation(random, names) for silo in roles if random.random() < (0.97 if silo in "abc" else 0.8)}
        for names in (first, last)
    ]
    show_everything([records.parse(record) for record in release_rounds(job, rounds, closing)])
