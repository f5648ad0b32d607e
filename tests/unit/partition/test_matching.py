"""A test set that is split like the training set."""

import numpy as np
import pytest

from umbel import partition

RANDOM = np.random.default_rng(0)
LABELS, TEST_LABELS = RANDOM.integers(10, size=5000), RANDOM.integers(1, 10, size=1200)


@pytest.mark.parametrize("alpha", [0.01, 0.3, 100])
def test_a_part_has_the_same_share_of_each_label_in_both(alpha: float) -> None:
    train = partition.dirichlet(LABELS, 30, alpha=alpha, minimum=0)
    test = train.matching(LABELS, TEST_LABELS)
    assert sorted(np.concatenate(list(test))) == list(range(1200))
    for rows, test_rows in zip(train, test, strict=True):
        wanted = np.bincount(LABELS[rows], minlength=10) / np.bincount(LABELS) * np.bincount(TEST_LABELS)
        assert np.abs(np.bincount(TEST_LABELS[test_rows], minlength=10) - wanted).max() < 1
    assert test.digest == train.matching(LABELS, TEST_LABELS).digest
    assert test.digest != train.matching(LABELS, TEST_LABELS, seed=1).digest


def test_a_writer_keeps_their_part_when_another_has_no_test_rows() -> None:
    keys = ["bo", "al", "cy", "al"]
    test = partition.natural_key(keys).matching(keys, ["cy", "al", "cy"])
    assert [sorted(rows) for rows in test] == [[1], [], [0, 2]]


def test_labels_that_do_not_fit_are_refused() -> None:
    train = partition.iid(LABELS, 3)
    with pytest.raises(partition.PartitionError, match="test_labels has 10, which is not in labels"):
        train.matching(LABELS, [1, 10])
    with pytest.raises(partition.PartitionError, match="labels has 1,200 rows, but the partition has 5,000"):
        train.matching(TEST_LABELS, LABELS)
