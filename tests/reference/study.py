"""The silos' tables, and what a job's declarations and preparations have to make of them. It imports nothing of Umbel.

A table changes a silo's `problem` by one number, its `shift`. That number is another one if two columns or classes are
exchanged, or if a test silo's rows enter the preparation.
"""

from functools import cache

import numpy as np
from reference import problem

FEATURES, CLASSES = ("pulse", "age", "dose"), ("well", "ill", "dead")  # neither is sorted
WORDS, CHOSEN = ("cough", "rash", "fever", "pain"), 3
REVERSED, WITHOUT_WELL = "ch", "bg"  # the silos with their columns in another order, and those that lack a class


@cache
def rows(silo):
    """Returns the features in the declared order, the numbers of the classes, and which words are in each note."""
    draw, count, tests = np.random.default_rng(ord(silo) + 100), problem.EXAMPLES[silo], silo in problem.TEST_SILOS
    values = draw.normal([0.7, 0.5, -0.2], [0.1, 0.3, 0.5], (count, 3)) + tests
    words = draw.random((count, len(WORDS))) < ([1.0, 1.0, 0.0, 0.0] if tests else [0.5, 0.2, 0.6, 0.8])
    return values, draw.integers(silo in WITHOUT_WELL, len(CLASSES), count), words


def write(silo, folder, only_table):
    """Returns the path of the silo's dataset."""
    values, labels, words = rows(silo)
    table = [
        [*FEATURES, "outcome"],
        *([*map(repr, row), CLASSES[it]] for row, it in zip(values.tolist(), labels, strict=True)),
    ]
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "rows.csv").write_text("".join(",".join(row[::-1] if silo in REVERSED else row) + "\n" for row in table))
    (folder / "notes.txt").write_text("".join(" ".join(["seen", *np.array(WORDS)[row]]) + "\n" for row in words))
    return folder / "rows.csv" if only_table else folder


def weighted(numbers):
    """Makes one number of several, which depends on their order."""
    return float(np.dot(numbers, 1 / np.arange(1, len(numbers) + 1)))


def shift(values, labels, prepared):
    return weighted([*values.mean(axis=0), labels.mean()]) + prepared


def pooled():
    return map(np.concatenate, zip(*map(rows, problem.SILOS), strict=True))


def prepared(kind):
    """Returns the preparation's result as one number. The initial weights have it too."""
    values, labels, words = pooled()
    return {
        "": 0.0,
        "usual": weighted(len(labels) / (len(CLASSES) * np.bincount(labels))) / 10,
        "vocabulary": weighted(np.argsort(-words.sum(axis=0))[:CHOSEN]) / 10,
        "program": words.mean(),
        "analysis": values[:, FEATURES.index("age")].mean(),
    }[kind]


def shift_of(silo, declared, kind):
    (values, labels, _), (all_values, *_) = rows(silo), pooled()
    if kind == "usual":
        values = (values - all_values.mean(axis=0)) / all_values.std(axis=0)
    return shift(values, labels, prepared(kind)) if declared else prepared(kind)
