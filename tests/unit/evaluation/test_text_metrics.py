"""Error rates and BLEU, through the real messages, masks' layout and gate, against jiwer and sacrebleu on all texts."""

import math
import sys

import jiwer
import numpy as np
import pandas as pd
import pytest
import sacrebleu
from hypothesis import given, settings
from hypothesis import strategies as st

from umbel import metrics
from umbel.sdk.api import Unsuitable
from umbel.sdk.metric_rules import MetricRules
from umbel.sdk.pooled import Pooled

from .releasing import release

WORDS = ["take", "one", "tablet", "a", "day,", "after", "meals."]


def make_texts(seed: int, count: int = 60) -> tuple[list[str], list[str]]:
    """Returns references, of which some are empty, and outputs with changed, dropped and invented words."""
    random = np.random.default_rng(seed)
    references = [random.choice(WORDS, random.integers(9)).tolist() for _ in range(count)]
    outputs = [
        [word for word in words if random.random() > 0.2] + random.choice(WORDS, random.integers(3)).tolist()
        for words in references
    ]
    return [*map(" ".join, references)], [*map(" ".join, outputs)]


def word_error_rate(references, outputs) -> float:
    aligned = [jiwer.process_words(*pair) for pair in zip(references, outputs, strict=True)]
    errors = [each.substitutions + each.deletions + each.insertions for each in aligned]
    return metrics.ratio(errors, [len(each.references[0]) for each in aligned])


def split(cuts, references, outputs):
    silos = []
    for rows in np.split(np.arange(len(outputs)), sorted(cuts)):
        totals = metrics.Totals()
        for row in rows:
            texts = [references[row]], [outputs[row]]
            totals.add({"wer": word_error_rate(*texts), "bleu": metrics.bleu(*texts)})
        silos.append((len(rows), totals.result()))
    return silos


@settings(max_examples=20, deadline=None)
@given(st.integers(0, 1000), st.sets(st.integers(1, 59), min_size=2, max_size=5))
def test_any_split_into_silos_gives_the_values_of_all_texts(seed, cuts):
    references, outputs = make_texts(seed)
    published = release(split(cuts, references, outputs), role="Train", privacy={"minExamples": 1}).record.evaluate
    wanted = {"wer": jiwer.wer(references, outputs), "bleu": sacrebleu.corpus_bleu(outputs, [references]).score}
    assert published == pytest.approx(wanted, rel=1e-12)


@pytest.mark.parametrize("masks", ["", "Quorum"])
@pytest.mark.parametrize("role", ["Train", "Evaluate"])
def test_a_silo_of_silent_clips_counts_and_only_three_digits_are_published(masks, role):
    references, outputs = make_texts(0)
    references[40:] = [""] * 20
    released = release(split({20, 40}, references, outputs), masks=masks, role=role)
    results = released.stored["external"] if role == "Evaluate" else released.stored
    wanted = {"wer": jiwer.wer(references, outputs), "bleu": sacrebleu.corpus_bleu(outputs, [references]).score}
    assert results.get("metrics", results.get("evaluate")) == {name: float(f"{wanted[name]:.3g}") for name in wanted}
    assert (results["pooled"], released.warnings) == ({"wer": {}, "bleu": {}}, {})


def dictate(spoken: int) -> tuple[int, dict[str, float]]:
    """Returns a silo of 40 clips. Each spoken one has 5 errors in 20 words, and the silent ones have none."""
    is_spoken = np.arange(40) < spoken
    return 40, {"m": metrics.ratio(5 * is_spoken, 20 * is_spoken)}


@pytest.mark.parametrize(("spoken", "published"), [(3, {}), (4, {"m": 0.25})])
def test_a_ratio_needs_min_examples_with_a_denominator(spoken, published):
    assert release([dictate(spoken)] * 3, role="Train").record.evaluate == published


@pytest.mark.parametrize("role", ["Train", "Evaluate"])
@pytest.mark.parametrize(
    ("spoken", "own", "pooled"), [(0, {}, {"m": 0.25}), (1, {}, {}), (10, {}, {}), (11, {"m": 0.25}, {"m": 0.25})]
)
def test_a_silos_few_spoken_clips_are_neither_shown_nor_left_to_subtract(role, spoken, own, pooled):
    stored = release([*map(dictate, (spoken, 20, 25, 30))], role=role, results={"bySilo": True}).stored
    assert stored["bySilo"]["a"]["metrics"] == own
    assert (stored["external"]["metrics"] if role == "Evaluate" else stored["evaluate"]) == pooled


def test_a_silos_totals_do_not_count_as_one_example():
    assert release([(20, {"m": metrics.ratio(37, 300)})] * 3, role="Train").record.evaluate == {"m": 0.123}


@pytest.mark.parametrize(
    ("measure", "reference"),
    [(word_error_rate, jiwer.wer), (metrics.bleu, lambda right, made: sacrebleu.corpus_bleu(made, [right]).score)],
)
def test_subgroups(measure, reference):
    references, outputs = make_texts(1)
    silos = [
        (20, {"m": metrics.by_subgroup(measure, references[rows], outputs[rows], groups={"g": ["a", "b"] * 10})})
        for rows in (slice(20), slice(20, 40), slice(40, 60))
    ]
    rows = release(silos, masks="Quorum", results={"subgroups": {"g": ["a", "b"]}}).record.subgroups["g"]["rows"]
    wanted = [float(f"{reference(references[n::2], outputs[n::2]):.3g}") for n in (0, 1)]
    assert [row["metrics"]["m"]["value"] for row in rows] == wanted


@pytest.mark.parametrize("output", ["", "take", "x y z w", "take one day a meal", "take one tablet a day after meals"])
@pytest.mark.parametrize("tokenize", ["13a", "char"])
def test_bleu_smooths_and_penalizes_like_sacrebleu(output, tokenize):
    references = ["take one tablet a day", "one tablet daily"]
    wanted = sacrebleu.corpus_bleu([output] * 2, [[references[0]] * 2, [references[1], None]], tokenize=tokenize).score
    assert metrics.bleu([references, references[0]], [output] * 2, tokenize=tokenize) == pytest.approx(wanted)


@pytest.mark.parametrize("as_table", [list, pd.DataFrame])
def test_bleu_reads_the_rows_of_a_padded_table(as_table):
    rows = [["take one tablet a day", "take a tablet each day"], ["after meals take one", None]]
    outputs = ["take a tablet a day", "after meals take two"]
    wanted = sacrebleu.corpus_bleu(outputs, list(zip(*rows, strict=True))).score
    assert metrics.bleu(as_table(rows), as_table(outputs)) == pytest.approx(wanted)
    assert metrics.by_subgroup(metrics.bleu, as_table(rows), outputs, groups={"g": ["a", "b"]}) == pytest.approx(wanted)


def test_padding_may_come_first_and_be_that_of_pandas():
    rows, outputs = [[pd.NA, "take one tablet a day"], ["after meals take one", None]], ["take a tablet a day", "after"]
    wanted = sacrebleu.corpus_bleu(outputs, [["take one tablet a day", "after meals take one"]]).score
    assert metrics.by_subgroup(metrics.bleu, rows, outputs, groups={"g": ["a", "b"]}) == pytest.approx(wanted)


def test_subgroups_read_the_rows_of_a_table_of_numbers():
    table = pd.DataFrame({"errors": [1, 0, 2], "words": [4, 8, 2], "g": ["a", "a", "b"]})
    rate = metrics.by_subgroup(metrics.ratio, table[["errors"]], table[["words"]], groups=table[["g"]])
    assert (rate, rate.subgroups["g"]) == (3 / 14, {"a": 1 / 12, "b": 1})


def test_no_examples():
    assert all(math.isnan(value) and not value.cells for value in (metrics.ratio([], []), metrics.bleu([], [])))


@pytest.mark.parametrize("value", [metrics.ratio(1, 2), metrics.bleu(["a"], ["a"])], ids=["ratio", "bleu"])
def test_differential_privacy_refuses_them(value):
    with pytest.raises(Unsuitable, match=f"differentialPrivacy.*{value.kind}"):
        MetricRules(has_noise=True).apply(1, {"m": value})


@pytest.mark.parametrize(
    ("kind", "cells"),
    [
        ("ratio", {0: 0, 1: 0, 2: 1, 3: 0}),
        ("ratio", {0: 1, 1: 0, 2: 1, 3: -1}),
        ("ratio", {0: 0, 1: 1, 2: 1, 3: 5}),
        ("bleu", {1: 4}),
        ("bleu", {0: 1, 2: 1, 6: 2}),
        ("bleu", {0: 1, 10: 1}),
    ],
)
def test_counts_that_no_data_can_give_are_refused(kind, cells):
    with pytest.raises(ValueError, match="not the cells"):
        Pooled.of(kind, cells)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: metrics.ratio([1, 2], [3]), "one denominator per numerator"),
        (lambda: metrics.ratio([1], [-3]), "a denominator is negative"),
        (lambda: metrics.ratio([math.inf], [3]), "not finite"),
        (lambda: metrics.ratio([1e308] * 2, [1, 1]), "scale the values down"),
        (lambda: metrics.bleu(["a", "b"], ["a"]), "2 references and 1 outputs"),
        (lambda: metrics.bleu(["a", [None]], ["a", "b"]), r"references\[1\] has no text"),
        (lambda: metrics.bleu("a text", "a text"), "must be lists"),
        (lambda: metrics.bleu([[4, 2]], [[4, 2]]), "must be strings"),
        (lambda: metrics.bleu(["a"], ["a"], tokenize="14b"), "tokenize is '14b'; pass one of"),
    ],
)
def test_bad_input(call, message):
    with pytest.raises(ValueError, match=f"^umbel.metrics.*{message}"):
        call()


def test_bleu_names_its_missing_package(monkeypatch):
    monkeypatch.setitem(sys.modules, "sacrebleu.metrics.bleu", None)
    with pytest.raises(ModuleNotFoundError, match="pip install sacrebleu"):
        metrics.bleu(["a"], ["a"])
