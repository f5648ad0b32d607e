"""Suppresses the small counts of a cross table, and those from which a small one would follow."""

from dataclasses import dataclass

import numpy as np
from scipy.sparse.csgraph import dijkstra

from umbel.analytics.suppression import Counts, Mask, masked, small, suppress_in_line


@dataclass(frozen=True, slots=True)
class PublishedTable:
    """A cross table as it is published."""

    cells: list[list[int | None]]
    row_totals: list[int | None]
    column_totals: list[int | None]


def cross_table(counts: Counts, least: int) -> PublishedTable:
    """Returns the table with its small counts, and enough further ones, suppressed.

    Each margin is suppressed as it would be by itself, so that tables with a common margin agree on it.
    """
    by_row = counts.sum(axis=1)
    by_column = counts.sum(axis=0)
    rows = suppress_in_line(by_row, least)
    columns = suppress_in_line(by_column, least)
    hidden = small(counts, least) | rows[:, None] | columns[None, :]
    hidden &= (by_row > 0)[:, None] & (by_column > 0)[None, :]
    before = -1
    while before != (before := int(hidden.sum())):
        for row, column in np.argwhere(hidden & (counts > 0)):
            _close_cycle(counts, hidden, row, column)
        for lines, masks in ((counts, hidden), (counts.T, hidden.T)):
            for line, mask in zip(lines, masks, strict=True):
                if small(line[mask].sum(), least):
                    mask[:] = suppress_in_line(line, least, mask)
    return PublishedTable(masked(counts, hidden), masked(by_row, rows), masked(by_column, columns))


def _close_cycle(counts: Counts, hidden: Mask, row: int, column: int) -> None:
    """Hides the cheapest cells with which this one could have another value under the same margins.

    Such cells form a cycle that is raised and lowered in turn. In the graph, rows and columns are the nodes: an edge
    from a row raises a cell, and one from a column lowers it, which a 0 does not allow.
    """
    height, width = counts.shape
    total = float(counts.sum())
    cost = np.where(hidden, 1e-6, 1 + np.where(counts > 0, counts / total, 1))
    cost[row, column] = 0  # no edge
    graph = np.block([[np.zeros((height, height)), cost], [(cost * (counts > 0)).T, np.zeros((width, width))]])
    ends = [row, height + column]
    lengths, previous = dijkstra(graph, indices=ends, return_predecessors=True)
    way = int(lengths[1, ends[0]] < lengths[0, ends[1]])
    node = ends[1 - way]
    while (earlier := previous[way, node]) >= 0:
        hidden[min(node, earlier), max(node, earlier) - height] = True
        node = earlier
