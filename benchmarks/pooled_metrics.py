"""Compares the processor time of a silo's metrics with scikit-learn's, and shows how they scale.

python benchmarks/pooled_metrics.py [--rows 1000000] [--repeats 7]
"""

import argparse
import time
import tracemalloc
from collections.abc import Callable

import numpy as np
from scipy.special import expit
from sklearn.metrics import roc_auc_score

from umbel import metrics

Work = Callable[[], object]


def make_cases(rows: int) -> dict[str, tuple[Work, Work]]:
    """Returns Umbel's call and scikit-learn's for each case."""
    random = np.random.default_rng(0)
    ill = (random.random(rows) < 0.2).astype(int)
    new, old = (expit(random.normal(shift * ill - 2)) for shift in (1.5, 1))
    groups = {"sex": random.choice(["female", "male"], rows), "age": random.choice(["<40", "40-64", "65+"], rows)}
    findings = (random.random((rows // 10, 14)) < 0.1).astype(int)
    scores = expit(random.normal(1.5 * findings - 2))

    def one_auc() -> object:
        return roc_auc_score(ill, new)

    return {
        "auc": (lambda: metrics.auc(ill, new), one_auc),
        "auc by two variables": (lambda: metrics.by_subgroup(metrics.auc, ill, new, groups=groups), one_auc),
        "paired stratified_auc": (
            lambda: metrics.stratified_auc(ill, new, minus=old),
            lambda: (one_auc(), roc_auc_score(ill, old)),
        ),
        "14 labels, a tenth of the rows": (
            lambda: metrics.auc(findings, scores, multilabel=True),
            lambda: roc_auc_score(findings, scores),
        ),
    }


def measure_seconds(work: Work) -> float:
    start = time.process_time()
    work()
    return time.process_time() - start


def measure_peak(work: Work) -> int:
    tracemalloc.start()
    work()
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return peak


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--repeats", type=int, default=7)
    options = parser.parse_args()
    smaller = make_cases(options.rows // 10)
    print(f"{'':32}{'of scikit-learn':>16}{'time for 10x':>14}{'memory for 10x':>16}")
    for name, (ours, theirs) in make_cases(options.rows).items():
        tenth, _ = smaller[name]
        runs = [[measure_seconds(work) for work in (ours, theirs, tenth)] for _ in range(options.repeats)]
        own, reference, small = np.median(runs, axis=0)
        print(f"{name:32}{own / reference:16.2f}{own / small:14.1f}{measure_peak(ours) / measure_peak(tenth):16.1f}")


if __name__ == "__main__":
    main()
