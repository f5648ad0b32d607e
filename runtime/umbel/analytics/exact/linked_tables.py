"""Suppresses the cross tables of one step together.

Tables that share only margins are safe if each is. Where they form a cycle, like a by b, a by c and b by c, two of
them bound the cells of the third, so an integer program checks that each small count could still be another.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence

import numpy as np
from scipy import sparse
from scipy.optimize import LinearConstraint, milp

from umbel.analytics.exact.cross_tables import PublishedTable, cross_table
from umbel.analytics.suppression import Counts, small

Pair = tuple[str, str]  # the columns whose levels are a table's rows and its columns
Tables = Mapping[Pair, tuple[Counts, PublishedTable]]
MOST_WORK = 200_000  # unknowns times small counts; a larger cycle is taken to be unsafe
MOST_NODES = 200  # of one search by branch and bound; not a time limit, which would let results differ


class LinkedTables:
    """The cross tables that a step has published."""

    def __init__(self, least: int) -> None:
        self._least = least
        self._tables: dict[Pair, tuple[Counts, PublishedTable]] = {}

    def publish(self, pair: Pair, counts: Counts) -> PublishedTable:
        """Returns the table as published: only its totals, if it reveals a small count together with earlier ones."""
        if pair in self._tables:
            return self._tables[pair][1]
        known = self._tables.get((pair[1], pair[0]))
        if known:
            cells = [list(column) for column in zip(*known[1].cells, strict=True)]
            return PublishedTable(cells, known[1].column_totals, known[1].row_totals)
        table = cross_table(counts, self._least)
        if pair[0] == pair[1]:  # it has nothing but one column's totals
            return table
        cycles = _cycles(self._tables | {pair: (counts, table)})
        if pair in cycles and not _is_safe(cycles, self._least):
            return PublishedTable([[None] * len(row) for row in table.cells], table.row_totals, table.column_totals)
        self._tables[pair] = counts, table
        return table


def _cycles(tables: Tables) -> Tables:
    """Returns the tables that lie on cycles, by repeatedly removing those with a column that no other table has."""
    uses = Counter(name for pair in tables for name in pair)
    kept = {pair: table for pair, table in tables.items() if min(uses[name] for name in pair) > 1}
    return tables if len(kept) == len(tables) else _cycles(kept)


def _is_safe(tables: Tables, least: int) -> bool:
    joint = _Joint(tables)
    true = np.concatenate(
        [counts for own, _ in tables.values() for counts in (own.ravel(), own.sum(axis=1), own.sum(axis=0))]
    )
    secrets = set(np.flatnonzero(small(true, least)).tolist())
    if not secrets:
        return True
    if joint.unknowns * len(secrets) > MOST_WORK:
        return False
    forms = sparse.vstack([joint.sums(names) for pair in tables for names in (pair, pair[:1], pair[1:])], "csr")
    lower, upper = (np.concatenate([_bounds(table, end) for _, table in tables.values()]) for end in (0, 1))
    total = next(iter(tables.values()))[0].sum()
    fixed = [LinearConstraint(joint.sums(()), total, total), LinearConstraint(joint.agreement(), 0, 0)]
    while secrets:
        at = min(secrets)
        for limits in ((true[at] + 1, math.inf), (lower[at], true[at] - 1)):
            low = lower.copy()
            high = upper.copy()
            low[at], high[at] = limits
            constraints = [*fixed, LinearConstraint(forms, low, high)]
            options = {"node_limit": MOST_NODES}
            other = milp(np.zeros(joint.unknowns), constraints=constraints, integrality=1, options=options)
            if (other).success:
                secrets -= set(np.flatnonzero(np.rint(forms @ other.x) != true).tolist())
                break
        if at in secrets:
            return False
    return True


def _bounds(table: PublishedTable, end: int) -> list[float]:
    """What a reader knows of the cells and the totals: the lower or the upper ends. A hidden total is not 0."""
    cells = [(0, math.inf)[end] if cell is None else cell for row in table.cells for cell in row]
    return cells + [(1, math.inf)[end] if total is None else total for total in table.row_totals + table.column_totals]


class _Joint:
    """The unknown table of all columns, as a junction tree: smaller tables that agree on their common columns."""

    def __init__(self, tables: Tables) -> None:
        self._sizes = {
            name: size for pair, table in tables.items() for name, size in zip(pair, table[0].shape, strict=True)
        }
        self._cliques: list[list[str]] = []
        linked = [set(pair) for pair in tables]
        while names := sorted(set().union(*linked)):
            around = {name: set().union(*(link for link in linked if name in link)) - {name} for name in names}
            name = min(names, key=lambda candidate: len(around[candidate]))
            self._cliques.append([name, *sorted(around[name])])
            linked = [*(link for link in linked if name not in link), around[name]]
        self.unknowns = sum(map(self._cells, self._cliques))

    def _cells(self, names: Sequence[str]) -> int:
        return math.prod(self._sizes[name] for name in names)

    def sums(self, names: Sequence[str], first: int = 0) -> sparse.csr_array:
        """Returns the matrix that gives the table of ``names``, from the first clique from ``first`` on with them."""
        at = next(at for at, clique in enumerate(self._cliques) if at >= first and {*names} <= {*clique})
        clique = self._cliques[at]
        start = sum(map(self._cells, self._cliques[:at]))
        places = np.arange(self._cells(clique))
        levels = np.unravel_index(places, [self._sizes[name] for name in clique])
        cells = places * 0
        for name in names:
            cells = cells * self._sizes[name] + levels[clique.index(name)]
        return sparse.csr_array((np.ones(len(places)), (cells, start + places)), (self._cells(names), self.unknowns))

    def agreement(self) -> sparse.csr_array:
        """Returns the differences that must be 0."""
        shared = [clique[1:] for clique in self._cliques[:-1]]
        return sparse.vstack(
            [self.sums(common, at) - self.sums(common, at + 1) for at, common in enumerate(shared)], "csr"
        )
