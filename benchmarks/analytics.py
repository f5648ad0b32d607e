"""Speed and memory of an analysis, as docs/analyze/tables.md and docs/reference/analysis.md report them.

    python benchmarks/analytics.py                                  # needs xgboost, and 3 GB in TMPDIR
    python benchmarks/analytics.py --only trees --tree-rows 100000

Each measurement is a process of its own with one thread, in which the program asks its silos without a network. Times
are CPU seconds.
"""

import argparse
import functools
import multiprocessing
import os
import resource
import sys
import tempfile
import time
import timeit
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet
from helpers import aims

from umbel.analytics.driver import Questions, program
from umbel.core.questions.in_process import run_in_process
from umbel.metrics import concordance
from umbel.sdk.concordance import count_pairs
from umbel.sdk.context import Dataset
from umbel.sdk.questions import QuestionContext, questions_of
from umbel.tables.table import Table

COLUMNS, FEATURES, SILOS, DEPTH, RATE = 20, 50, 4, 6, 0.1
MOST_MIB, MOST_GROWTH, MOST_RATIO = 1024, 10, 1.5
WIDE_COLUMNS, MOST_WIDE_RATIO, MOST_MEMORY_GROWTH = 20_000, 2, 1.25
SHEET_ROWS = 20_000
DERIVED = {"ratio": {"compute": "x0 / (1 + x1^2)"}, "band": {"compute": "log(1 + abs(x2))", "cuts": [0.3, 0.8]}}


def made_up(rows: int, features: int, seed: int) -> Iterator[pa.Table]:
    """Yields parts of a table with the columns x0, x1, … and a class y, which depends on ten of them."""
    random = np.random.default_rng(seed)
    for start in range(0, rows, 100_000):
        x = random.normal(size=(features, min(100_000, rows - start))).round(3)
        odds = x[:6].sum(axis=0) / 2 + x[6] * x[7] + np.sin(2 * x[8]) + (x[9] > 1) - 0.2
        y = (random.logistic(size=len(odds)) < odds).astype(np.int8)
        yield pa.table({f"x{index}": column for index, column in enumerate(x)} | {"y": y})


def write(path: Path, rows: int, features: int, seed: int = 0) -> None:
    writer = pyarrow.csv.CSVWriter if path.suffix == ".csv" else pyarrow.parquet.ParquetWriter
    with writer(str(path), next(made_up(1, features, seed)).schema) as file:
        for part in made_up(rows, features, seed):
            file.write_table(part)


def silo(path: Path, features: int, steps: list[dict[str, Any]], **derived: Any) -> QuestionContext:
    columns: dict[str, Any] = {f"x{index}": {} for index in range(features)} | {"y": {"levels": [0, 1]}} | derived
    analysis = {"columns": columns, "steps": steps, "results": "Exact"}
    table = {"allowTrees": True, "allowExactResults": True}
    return QuestionContext(silo=path.stem, dataset=Dataset("table", path), analysis=analysis, table=table, min_cohort=1)


def write_visits(path: Path, rows: int) -> None:
    """Writes a table in which each person has four rows, which lie far apart."""
    start, schema = 0, next(made_up(1, COLUMNS - 1, 0)).schema.append(pa.field("id", pa.int64()))
    with pyarrow.csv.CSVWriter(str(path), schema) as file:
        for part in made_up(rows, COLUMNS - 1, 0):
            file.write_table(part.append_column("id", pa.array(np.arange(start, start + len(part)) % (rows // 4))))
            start += len(part)


def statistics(path: Path, persons: bool = False) -> tuple[float, float, int]:
    """Returns the seconds, the peak memory in MiB, and the number of questions."""
    formula = "y ~ " + " + ".join(f"x{index}" for index in range(COLUMNS - 1))
    context = silo(path, COLUMNS - 1, [{"describe": {"by": "y"}}, {"glm": {"formula": formula}}], **DERIVED)
    if persons:
        table = {"person": "id"}
        context = replace(context, analysis={**(context.analysis or {}), "results": "Rounded"}, table=table)
    began = time.process_time()
    outcome = run_in_process(program, Questions(), [context])
    assert not any("failed" in step for step in outcome.result["steps"]), outcome.result
    return time.process_time() - began, peak_mib(), len(outcome.questions)


def peak_mib() -> float:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (2**20 if sys.platform == "darwin" else 2**10)


def write_quoted(source: Path, target: Path, count: int) -> None:
    """Copies a CSV file, and puts the first ``count`` cells of each record in quotes."""
    with source.open() as lines, target.open("w") as file:
        file.write(next(lines))
        for cells in (line.rstrip().split(",", count) for line in lines):
            print(",".join([*(f'"{cell}"' for cell in cells[:count]), *cells[count:]]), file=file)


def one_column(path: Path) -> tuple[float, float]:
    """Returns the seconds in which Umbel and pandas read one column."""
    import pandas as pd

    began = time.process_time()
    with Table.open(path, {"x7777": {}}) as table:
        ours = np.concatenate([batch["x7777"] for batch in table.batches()])
    between = time.process_time()
    theirs = pd.read_csv(path, usecols=["x7777"])["x7777"]
    ended = time.process_time()
    np.testing.assert_allclose(ours, theirs)
    return between - began, ended - between


def write_workbook(path: Path, stray: bool) -> None:
    """Writes a table, with or without a value in the last cell of the sheet."""
    import openpyxl

    book, table = openpyxl.Workbook(), next(made_up(SHEET_ROWS, 10, 0))
    for row in [table.column_names, *zip(*table.to_pydict().values(), strict=True)]:
        book.active.append(row)
    if stray:
        book.active["XFD1048576"] = "x"
    book.save(path)


def workbook(path: Path) -> tuple[float, float]:
    """Returns the seconds and the peak memory for reading one column."""
    pa.array([0.0]).to_numpy()  # pyarrow imports pandas at its first use
    began = time.process_time()
    with Table.open(path, {"x7": {}}) as table:
        assert table.rows == SHEET_ROWS
    return time.process_time() - began, peak_mib()


def timed_app(seconds: dict[str, float]) -> Questions:
    """Returns an app that adds up the time of each silo's answers."""

    def timed(method: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(method)
        def answer(ctx: QuestionContext, **payload: Any) -> Any:
            began = time.process_time()
            try:
                return method(ctx, **payload)
            finally:
                seconds[ctx.silo] += time.process_time() - began

        return answer

    app = Questions()
    for name in questions_of(app):
        setattr(app, name, timed(getattr(app, name)))
    return app


def federated(paths: list[Path], trees: int, bins: int) -> tuple[float, float, bytes]:
    """Returns the seconds of the slowest silo, with reading its table, those of the hub, and the model."""
    step = {"trees": {"target": "y", "trees": trees, "depth": DEPTH, "learningRate": RATE, "bins": bins}}
    seconds: dict[str, float] = defaultdict(float)
    began = time.process_time()
    outcome = run_in_process(program, timed_app(seconds), [silo(path, FEATURES, [step]) for path in paths])
    return max(seconds.values()), time.process_time() - began - sum(seconds.values()), outcome.files["trees-1.json"]


def central(paths: list[Path], trees: int, model: bytes) -> tuple[float, float, float]:
    """Returns xgboost's seconds on rows in memory, its AUC on new rows, and that of ``model``."""
    import xgboost
    from sklearn.metrics import roc_auc_score

    ours = xgboost.Booster(model_file=bytearray(model))
    names = list(ours.feature_names or ())
    pooled = pa.concat_tables(pyarrow.parquet.read_table(path) for path in paths)
    x, y = np.column_stack([pooled[name].to_numpy().astype(np.float32) for name in names]), pooled["y"].to_numpy()
    began = time.process_time()
    settings = {"objective": "binary:logistic", "max_depth": DEPTH, "eta": RATE, "nthread": 1}
    theirs = xgboost.train(settings, xgboost.QuantileDMatrix(x, y, feature_names=names, nthread=1), trees)
    seconds = time.process_time() - began
    new = next(made_up(100_000, FEATURES, SILOS)).to_pandas()
    first, second = (roc_auc_score(new["y"], it.predict(xgboost.DMatrix(new[names]))) for it in (theirs, ours))
    return seconds, first, second


def apart[Result](function: Callable[..., Result], *arguments: Any) -> Result:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(function, *arguments).result()


def measure_statistics(folder: Path, rows: int) -> None:
    print(f"exact describe and glm, a CSV file of {COLUMNS} columns in one silo, and {len(DERIVED)} derived columns")
    found, path = [], folder / "table.csv"
    for count in (rows // 10, rows):
        apart(write, path, count, COLUMNS - 1)
        found.append(apart(statistics, path))
        print("  {:,} rows: {:.1f} s, {:.0f} MiB, {} questions".format(count, *found[-1]), flush=True)
    path.unlink()
    aims.report("  peak memory in MiB", found[1][1], at_most=MOST_MIB)
    aims.report("  memory for ten times the rows", found[1][1] / found[0][1], at_most=MOST_MEMORY_GROWTH)
    aims.report("  time for ten times the rows", found[1][0] / found[0][0], at_most=MOST_GROWTH)


def measure_persons(folder: Path, rows: int) -> None:
    print("the same steps with rounded results, and four rows for each person")
    found, path = [], folder / "visits.csv"
    for count in (rows // 10, rows):
        apart(write_visits, path, count)
        found.append(apart(statistics, path, True))
        print("  {:,} rows: {:.1f} s, {:.0f} MiB, {} questions".format(count, *found[-1]), flush=True)
    path.unlink()
    aims.report("  time for ten times the rows", found[1][0] / found[0][0], at_most=MOST_GROWTH)


def measure_reading(folder: Path, rows: int) -> None:
    print(f"one column out of {WIDE_COLUMNS:,}, in a CSV file of {rows:,} rows")
    apart(write, path := folder / "wide.csv", rows, WIDE_COLUMNS - 1)
    for label, count in (("no", 0), ("one", 1), ("every", WIDE_COLUMNS)):
        write_quoted(path, quoted := folder / "quoted.csv", count)
        ours, theirs = apart(one_column, quoted)
        print(f"  {label} column in quotes: Umbel {ours:.2f} s, pandas {theirs:.2f} s")
        aims.report("  Umbel ÷ pandas", ours / theirs, at_most=MOST_WIDE_RATIO)


def measure_workbook(folder: Path) -> None:
    print(f"an xlsx sheet of {SHEET_ROWS:,} rows and 11 columns, without and with a value in XFD1048576")
    found = []
    for stray in (False, True):
        apart(write_workbook, path := folder / "book.xlsx", stray)
        found.append(apart(workbook, path))
        print("  {:.2f} s, {:.0f} MiB".format(*found[-1]))
    aims.report("  memory with ÷ without that cell", found[1][1] / found[0][1], at_most=MOST_MEMORY_GROWTH)


def measure_trees(folder: Path, rows: int, trees: int, bins: int) -> None:
    print(f"{trees} trees of depth {DEPTH}, {rows:,} rows × {FEATURES} over {SILOS} silos")
    paths = [folder / f"silo-{index}.parquet" for index in range(SILOS)]
    for seed, path in enumerate(paths):
        write(path, rows // SILOS, FEATURES, seed)
    one, hub, model = apart(federated, paths, trees, bins)
    pooled, their_auc, our_auc = apart(central, paths, trees, model)
    print(f"  Umbel, {bins} bins: the slowest silo {one:.1f} s, the hub {hub:.1f} s, AUC {our_auc:.4f}")
    print(f"  central xgboost, 256 bins: {pooled:.1f} s, AUC {their_auc:.4f}")
    aims.report("  one silo and the hub ÷ central", (one + hub) / pooled, at_most=MOST_RATIO)


def measure_concordance(rows: int = 100_000) -> None:
    """Compares the index and its variance with counting the pairs alone. The slowest case has no ties or censoring."""
    times, risks, other = np.random.default_rng(0).random((3, rows))
    ones = np.ones(rows)
    calls = (
        lambda: count_pairs(times, ones, risks, ones),
        lambda: concordance(times, ones, risks),
        lambda: concordance(times, ones, risks, minus=other),
    )
    pairs, index, difference = (min(timeit.repeat(call, timer=time.process_time, number=1)) for call in calls)
    print(f"concordance of {rows:,} rows: {index / pairs:.1f} times the time of its pairs alone")
    aims.report("  seconds", index, at_most=1)
    aims.report("  with minus ÷ the pairs alone", difference / pairs, at_most=3)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=["statistics", "persons", "reading", "workbook", "trees", "concordance"])
    parser.add_argument("--rows", type=int, default=10_000_000, help="of the larger table for describe and glm")
    parser.add_argument("--visits", type=int, default=1_000_000, help="the rows of the larger table with persons")
    parser.add_argument("--wide-rows", type=int, default=500, help="of the table with 20,000 columns")
    parser.add_argument("--tree-rows", type=int, default=1_000_000, help="of all silos together")
    parser.add_argument("--trees", type=int, default=100)
    parser.add_argument("--bins", type=int, default=64)
    options = parser.parse_args()
    os.environ.update(OMP_NUM_THREADS="1", OPENBLAS_NUM_THREADS="1")
    with tempfile.TemporaryDirectory() as folder:
        if options.only in (None, "statistics"):
            measure_statistics(Path(folder), options.rows)
        if options.only in (None, "persons"):
            measure_persons(Path(folder), options.visits)
        if options.only in (None, "reading"):
            measure_reading(Path(folder), options.wide_rows)
        if options.only in (None, "workbook"):
            measure_workbook(Path(folder))
        if options.only in (None, "trees"):
            measure_trees(Path(folder), options.tree_rows, options.trees, options.bins)
        if options.only in (None, "concordance"):
            measure_concordance()


if __name__ == "__main__":
    main()
