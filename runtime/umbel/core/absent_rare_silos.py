"""Continues the complementary suppression of `umbel.core.evaluation_sums` while a silo is absent.

A silo with a rare class is protected by withholding the smallest other silo's metrics too. If that row appeared
whenever the rare silo is away, its class totals could be subtracted from those of a complete evaluation. An absent silo
may have a rare class unless it has shown its own metrics before.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from umbel.aggregation.release import Reducer
from umbel.core.evaluation_sums import find_class_metrics
from umbel.core.held_results import select_metrics

Rows = Mapping[str, Mapping[str, Any]]  # the results by silo


class AbsentRareSilos:
    """Remembers which silos are known to have no rare class.

    Args:
        saved: An earlier result of `to_json`.
    """

    def __init__(self, saved: Iterable[str]) -> None:
        self._shown = set(saved)

    def to_json(self) -> list[str]:
        return sorted(self._shown)

    def protect(self, rows: Rows, sums: Reducer, *, listed: Collection[str]) -> dict[str, dict[str, Any]]:
        """Returns the rows that have to change. The arguments are of either the training silos or the test silos."""
        names = find_class_metrics(sums)
        changed = {}
        if set(listed) - rows.keys() - self._shown:
            for name in names:
                if showing := [(row["examples"], silo) for silo, row in rows.items() if name in row["metrics"]]:
                    _, smallest = min(showing)
                    changed[smallest] = select_metrics(rows[smallest], rows[smallest]["metrics"].keys() - names)
        self._shown |= {silo for silo, row in rows.items() if names and names <= row["metrics"].keys()} - changed.keys()
        return changed
