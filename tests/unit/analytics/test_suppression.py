"""Whether a small count follows from what is published, by linear programming."""

import numpy as np
import pytest
from scipy.optimize import linprog

from umbel.analytics.exact.cross_tables import cross_table
from umbel.analytics.exact.linked_tables import LinkedTables
from umbel.analytics.suppression import merge_small_bins, suppress_in_line

MIN_COUNT = 11


@pytest.mark.parametrize("seed", range(60))
def test_no_small_cell_follows_from_a_cross_table(seed):
    random = np.random.default_rng(seed)
    height, width = random.integers(2, 5, 2)
    counts = random.choice([0, 1, 4, 10, 11, 25, 60], (height, width), p=[0.2, 0.07, 0.07, 0.06, 0.2, 0.2, 0.2])
    counts[0, 0] += MIN_COUNT
    table = cross_table(counts, MIN_COUNT)
    # One line for each cell, row total and column total, with the cells that it adds up.
    forms = np.vstack(
        [np.eye(counts.size), np.kron(np.eye(height), np.ones(width)), np.kron(np.ones(height), np.eye(width))]
    )
    true = forms @ counts.ravel()
    shown = np.array([*np.ravel(table.cells), *table.row_totals, *table.column_totals], float)
    known = ~np.isnan(shown)
    assert (shown[known] == true[known]).all()
    given = {"A_eq": np.vstack([forms[known], np.ones(counts.size)]), "b_eq": [*shown[known], counts.sum()]}
    for form in forms[(true > 0) & (true < MIN_COUNT)]:
        lowest = linprog(form, **given).fun
        highest = -linprog(-form, **given).fun
        assert highest - lowest >= 1 - 1e-6


def test_hides_no_more_than_it_must():
    assert cross_table(np.array([[20, 0], [11, 30]]), MIN_COUNT).cells == [[20, 0], [11, 30]]
    table = cross_table(np.array([[3, 20, 90], [15, 30, 80], [70, 60, 50]]), MIN_COUNT)
    assert table.cells == [[None, None, 90], [None, None, 80], [70, 60, 50]]
    assert suppress_in_line(np.array([5, 6, 40]), MIN_COUNT).tolist() == [True, True, False]
    assert suppress_in_line(np.array([1, 1, 0, 40, 30]), MIN_COUNT).tolist() == [True, True, False, False, True]


def test_small_bins_join_their_neighbours():
    runs = merge_small_bins(np.array([0, 2, 9, 30, 0, 12, 0, 3, 0]), MIN_COUNT)
    assert runs == [range(1, 3), range(3, 4), range(4, 5), range(5, 8)]


def test_a_cycle_of_tables_hides_a_whole_table_only_if_it_must():
    """In `nested`, g = 0 is b = 0, so the table of g tells the row of b that would hide the 3."""
    mixed = np.random.default_rng(0).integers(20, 40, (2, 3, 3))
    mixed[:, 0, 0] = 2
    nested = np.zeros((2, 3, 3), int)
    nested[0, 0], nested[1, 1], nested[1, 2] = [12, 13, 50], [3, 20, 90], [90, 80, 70]
    for joint, hidden in ((mixed, 4), (nested, 9)):
        tables = LinkedTables(MIN_COUNT)
        tables.publish(("g", "b"), joint.sum(axis=2))
        tables.publish(("g", "a"), joint.sum(axis=1))
        table = tables.publish(("b", "a"), joint.sum(axis=0))
        assert np.ravel(table.cells).tolist().count(None) == hidden
        assert table.row_totals == joint.sum(axis=(0, 2)).tolist()
        assert tables.publish(("a", "b"), joint.sum(axis=0).T).cells == np.transpose(table.cells).tolist()
