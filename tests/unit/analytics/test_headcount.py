"""A `Headcount` gives the rows and persons that pandas counts, in a small array and in a large one."""

import numpy as np
import pandas as pd
import pytest

from umbel.analytics.headcount import MAX_BITS, Headcount
from umbel.tables.person_numbers import PERSON


@pytest.mark.parametrize("width", [1, 7, MAX_BITS])
def test_a_person_counts_once_in_each_cell(width):
    random = np.random.default_rng(0)
    heads = Headcount(3, width)
    used = []
    # The first batch adds nobody, and later ones make the array of persons grow.
    for persons, share in ((5, 0), (5, 0.8), (300, 0.8), (40, 0.8), (310, 0.8)):
        rows = pd.DataFrame(
            random.integers(0, [persons, 3, min(width, 20)], (500, 3)), columns=["id", "line", "column"]
        )
        chosen = random.random(500) < share
        heads.add({PERSON: rows.id.to_numpy(np.float64)}, rows.line.to_numpy(), rows.column.to_numpy(), where=chosen)
        used.append(rows[chosen])
    expected = np.zeros((2, 3, width), np.int64)
    for (line, column), ids in pd.concat(used).groupby(["line", "column"]).id:
        expected[:, line, column] = len(ids), ids.nunique()
    np.testing.assert_array_equal(heads.counts, expected)
