"""The columns that use the result of a step. They cannot be computed with the others, when the file is read, and are
computed for each batch that needs them instead."""

import graphlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from umbel.manifest.expressions import EarlierResult, Expression, columns_in, parse_expression, results_in
from umbel.tables.columns import DeclaredColumn
from umbel.tables.converter import categorized
from umbel.tables.errors import TableError
from umbel.tables.expressions import UndefinedValue, Values, evaluate
from umbel.tables.store import Batch, Store


@dataclass(frozen=True, slots=True)
class KnownResult:
    """A step's result in a silo. ``values`` gets a batch of the columns ``inputs``, and its number of rows."""

    inputs: Sequence[str]
    values: Callable[[Batch, int], Values]


class LaterColumns:
    """The columns of a table that use results. ``stored`` has the others, and ``known`` the results so far."""

    def __init__(self, columns: Mapping[str, DeclaredColumn]) -> None:
        self._columns = columns
        self._levels = {name: column.levels or () for name, column in columns.items()}
        parsed = {name: parse_expression(column.compute) for name, column in columns.items() if column.compute}
        order = graphlib.TopologicalSorter({name: columns_in(expression) for name, expression in parsed.items()})
        self._expressions: dict[str, Expression] = {}
        for name in (name for name in order.static_order() if name in parsed):
            if any(results_in(parsed[name])) or self._expressions.keys() & columns_in(parsed[name]):
                self._expressions[name] = parsed[name]
        self.stored = {name: column for name, column in columns.items() if name not in self._expressions}
        self.known: dict[EarlierResult, KnownResult] = {}

    def batches(self, store: Store, names: Sequence[str]) -> Iterator[Batch]:
        """Yields the columns ``names``, of either kind. Raises TableError."""
        if not self._expressions.keys() & names:
            yield from store.batches(names)
            return
        order = self._with_inputs(names)
        read = [name for name in order if name in self.stored] or list(self.stored)[:1]  # for the number of rows
        for batch in store.batches(read):
            for name in order:
                if name not in batch:
                    batch[name] = self._computed(name, batch, len(batch[read[0]]))
            yield {name: batch[name] for name in names}

    def _with_inputs(self, names: Sequence[str]) -> list[str]:
        """Returns these columns and all that they need, each after its inputs."""
        inputs: dict[str, list[str]] = {}
        pending = list(names)
        while pending:
            name = pending.pop()
            if name not in inputs:
                inputs[name] = list(self._inputs(name)) if name in self._expressions else []
                pending += inputs[name]
        return list(graphlib.TopologicalSorter(inputs).static_order())

    def _inputs(self, name: str) -> Iterator[str]:
        yield from columns_in(self._expressions[name])
        for result in results_in(self._expressions[name]):
            if result not in self.known:
                text = f"the column {name} needs {result}, which only the later steps of an analysis can use"
                raise TableError("NotComputable", text, f"{name}: {result} is not known", columns=[name])
            yield from self.known[result].inputs

    def _computed(self, name: str, batch: Batch, rows: int) -> Values:
        expression = self._expressions[name]
        results = {}
        for result in set(results_in(expression)):
            known = self.known[result]
            results[result] = known.values({column: batch[column] for column in known.inputs}, rows)
        try:
            return categorized(self._columns[name], evaluate(expression, batch, self._levels, results))
        except UndefinedValue as error:
            text = f"the column {name} needs {error.cause}; avoid such values with if(…), min(…) or max(…)"
            raise TableError("NotComputable", text, f"{name}: {error.cause}", columns=[name]) from None
