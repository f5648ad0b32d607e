"""Each way to split a data set: which rows a part has, and what cannot be split."""

import subprocess
import sys

import numpy as np
import pandas as pd
import pytest
from hypothesis import given
from hypothesis import strategies as st

import umbel
from umbel import partition
from umbel.partition import Partition, PartitionError

LABELS = np.random.RandomState(0).randint(10, size=5000)
SPLITS = {
    "iid": lambda labels, parts, seed: partition.iid(labels, parts, seed=seed),
    "dirichlet": lambda labels, parts, seed: partition.dirichlet(labels, parts, alpha=0.3, minimum=0, seed=seed),
    "shards": lambda labels, parts, seed: partition.shards(labels, parts, per_part=1, seed=seed),
    "quantity_skew": lambda labels, parts, seed: partition.quantity_skew(labels, parts, alpha=0.3, seed=seed),
}


def shares(split: Partition) -> np.ndarray:
    """Returns each label's share of the rows, for each part."""
    return np.array([np.bincount(LABELS[rows], minlength=10) / len(rows) for rows in split])


@pytest.mark.parametrize("split", SPLITS.values(), ids=SPLITS)
@given(labels=st.lists(st.integers(0, 5), min_size=1, max_size=60), data=st.data())
def test_each_row_is_in_exactly_one_part(split, labels, data):
    count = data.draw(st.integers(1, len(labels)))
    parts = split(labels, count, data.draw(st.integers(0, 2**32 - 1)))
    assert len(parts) == count
    assert [len(rows) for rows in parts] == parts.sizes.tolist()
    assert sorted(np.concatenate(list(parts)).tolist()) == list(range(len(labels)))


@pytest.mark.parametrize(
    ("name", "digest"),
    [
        ("iid", "7d809ff4773d5879"),
        ("dirichlet", "6262e82cf6544975"),
        ("shards", "597f8eac8f0a7ff6"),
        ("quantity_skew", "322985951c677bae"),
    ],
)
def test_the_same_seed_gives_these_rows_on_every_machine_and_in_every_release(name, digest):
    split = SPLITS[name]
    assert split(LABELS, 10, 1).digest[:16] == digest
    assert split(LABELS, 10, 2).digest[:16] != digest


def test_labels_may_be_of_any_kind():
    texts = LABELS.astype(str)
    frame = pd.DataFrame({"label": texts}, index=np.arange(len(LABELS))[::-1])
    kinds = [LABELS, LABELS.tolist(), LABELS.astype(np.uint8), LABELS.astype(float), texts, texts.astype(object)]
    kinds += [frame["label"], frame["label"].astype("category"), pd.Series(LABELS, dtype="Int64")]
    assert len({partition.dirichlet(kind, 7, alpha=1, seed=3).digest for kind in kinds}) == 1
    assert partition.iid(frame, 7).digest == partition.iid(LABELS, 7).digest == partition.iid(range(5000), 7).digest


def test_parts_of_iid_are_equal_in_size_and_alike():
    split = partition.iid(LABELS, 7, seed=1)
    assert set(split.sizes.tolist()) == {714, 715}
    assert abs(shares(split) - 0.1).max() < 0.04


def test_labels_and_sizes_become_more_unequal_as_alpha_falls():
    splits = [partition.dirichlet(LABELS, 20, alpha=alpha, seed=1) for alpha in (100, 1, 0.1)]
    largest = [shares(split).max(axis=1).mean() for split in splits]
    assert largest[0] < 0.2 < largest[1] < 0.4 < largest[2]
    splits = [partition.quantity_skew(LABELS, 20, alpha=alpha, seed=1) for alpha in (100, 1, 0.1)]
    spread = [split.sizes.std() / 250 for split in splits]
    assert spread[0] < 0.2 < spread[1] < 1.3 < spread[2]
    assert max(abs(shares(split)[split.sizes > 400] - 0.1).max() for split in splits[1:]) < 0.06


@pytest.mark.parametrize("alpha", [0.1, 1.0, 5.0])
def test_proportions_have_the_mean_and_variance_of_a_dirichlet_distribution(alpha):
    kinds, rows, parts = 1000, 200, 4
    labels = np.arange(kinds).repeat(rows)
    split = partition.dirichlet(labels, parts, alpha=alpha, seed=5)
    drawn = np.array([np.bincount(labels[part], minlength=kinds) / rows for part in split])
    assert drawn.mean(axis=1) == pytest.approx([0.25] * 4, abs=0.04)
    assert drawn.var(axis=1) == pytest.approx([0.25 * 0.75 / (parts * alpha + 1)] * 4, rel=0.15)


def test_the_extremes_of_alpha():
    unequal = partition.dirichlet(LABELS, 3, alpha=1e-6, minimum=0, seed=1)
    assert sorted(label for rows in unequal for label in set(LABELS[rows])) == list(range(10)), "no label is divided"
    equal = partition.dirichlet(LABELS, 3, alpha=1e6, seed=1)
    assert np.ptp(equal.sizes) <= 20


def test_each_part_has_the_minimum():
    assert partition.dirichlet(LABELS, 10, alpha=0.5, seed=1).sizes.min() < 200
    assert partition.dirichlet(LABELS, 10, alpha=0.5, minimum=200, seed=1).sizes.min() >= 200
    assert partition.quantity_skew(LABELS, 100, alpha=0.01, minimum=7, seed=1).sizes.min() == 7
    assert partition.quantity_skew(LABELS, 100, alpha=0.01, minimum=0, seed=1).sizes.min() == 0


def test_parts_of_shards_are_equal_in_size_and_have_few_labels():
    labels = np.arange(10).repeat(100)
    split = partition.shards(labels, 10, per_part=2, seed=1)
    assert set(split.sizes.tolist()) == {100}
    assert max(len(set(labels[rows])) for rows in split) == 2


def test_any_piece_of_a_part_has_all_of_its_labels():
    labels = np.arange(10).repeat(500)
    for split in (partition.dirichlet(labels, 2, alpha=100), partition.shards(labels, 2, per_part=5)):
        for rows in split:
            assert set(labels[rows[:200]]) == set(labels[rows])


def test_natural_keys():
    islands = pd.Series(["Dream", "Biscoe", "Dream", "Torgersen", "Biscoe"])
    assert [rows.tolist() for rows in partition.natural_key(islands)] == [[1, 4], [0, 2], [3]]
    assert [rows.tolist() for rows in partition.natural_key(islands, parts=2)] == [[1, 3, 4], [0, 2]]
    with pytest.raises(PartitionError, match="parts must be at most 3, the number of different keys, not 4"):
        partition.natural_key(islands, parts=4)


def test_a_part_is_a_copy():
    split = partition.iid(range(10), 2)
    before = split.digest
    split[0].sort()
    assert split.digest == before
    assert split[-1].tolist() == split[1].tolist()
    with pytest.raises(IndexError, match="part 2 is out of range: the 2 parts are numbered 0 to 1"):
        split[2]
    assert repr(split) == "<Partition of 10 rows into 2 parts with 5 to 5 rows>"


@pytest.mark.parametrize(
    ("split", "message"),
    [
        (lambda: partition.iid(range(5), 10), "10 parts of 1 or more rows need 10 rows, but there are 5; use fewer"),
        (lambda: partition.iid(5000, 10), "data must have a length, .* pass range"),
        (lambda: partition.iid(range(5), 0), "parts must be an integer, 1 or more, not 0"),
        (lambda: partition.iid(range(5), 2.0), "parts must be an integer, 1 or more, not 2.0"),
        (lambda: partition.iid(range(5), 2, seed=None), "seed must be an integer, from 0 to 4294967295, not None"),
        (lambda: partition.dirichlet(LABELS, 10, alpha=0), "alpha must be a number from 0.000001 .*, not 0"),
        (lambda: partition.dirichlet(LABELS, 10, alpha=float("nan")), "alpha must be a number .*, not nan"),
        (lambda: partition.dirichlet(LABELS, 10, alpha=None), "alpha must be a number .*, not None"),
        (lambda: partition.dirichlet(LABELS, 500, alpha=0.01), "use fewer parts, a larger alpha or .*minimum=0 allows"),
        (lambda: partition.dirichlet(LABELS, 10, alpha=1, minimum=501), "need 5,010 rows, but there are 5,000; use"),
        (lambda: partition.dirichlet(np.eye(3), 2, alpha=1), r"labels must be one column .* shape \(3, 3\)"),
        (lambda: partition.dirichlet([], 2, alpha=1), "labels is empty"),
        (lambda: partition.shards([1, None, 3, None], 2), "labels has missing values: 2, the first in row 1; remove"),
        (lambda: partition.shards([1, 2.0, float("nan")], 1), "missing values: 1, the first in row 2"),
        (lambda: partition.natural_key(pd.Series(["a", pd.NA])), "keys has missing values: 1, the first in row 1"),
        (lambda: partition.natural_key(np.array([1, "a"], object)), "keys must be all numbers or all strings"),
        (lambda: partition.shards(LABELS, 10, per_part=501), "of 501 or more rows need 5,010 rows"),
    ],
)
def test_what_cannot_be_split(split, message):
    with pytest.raises(PartitionError, match=message) as caught:
        split()
    assert isinstance(caught.value, umbel.UmbelError)
    assert isinstance(caught.value, ValueError)


def test_it_is_a_public_name_and_imports_nothing_but_numpy():
    assert "partition" in dir(umbel)
    code = "import sys, umbel; umbel.partition.iid(range(3), 3); print(*{name.split('.')[0] for name in sys.modules})"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert {"umbel", "numpy"} <= set(loaded)
    assert not {"google", "grpc", "pandas", "pydantic", "safetensors", "xxhash", "yaml"} & set(loaded)
