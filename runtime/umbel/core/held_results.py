"""Keeps the parts of evaluations that are published only when the job ends."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from umbel.aggregation.metric_total import CAVEATS
from umbel.aggregation.partial_metrics import PARTIAL
from umbel.aggregation.subgroup_rows import NO_METRIC
from umbel.core.round_record import BY_METRIC

ESTIMATES = frozenset({"interval", "statistics", "coarse", *CAVEATS})  # all other details of a metric are figures

Json = Mapping[str, Any]


class HeldResults:
    """What has been held back from the evaluations of either the training silos or the test silos.

    These are the figures of the initial, the best and the last complete evaluation. Until an evaluation is complete,
    they are the whole results of the last one.

    Args:
        saved: An earlier result of `to_json`, or {}.
    """

    def __init__(self, saved: Json) -> None:
        self._figures: dict[str, Json] = dict(saved.get("figures", {}))  # by the evaluation's role in the job
        self._incomplete: Json = saved.get("incomplete", {})
        self._has_complete: bool = saved.get("hasComplete", False)
        self._closing: Json = saved.get("closing", {})  # the closing round, and the names that it has kept

    def to_json(self) -> dict[str, Any]:
        state = {
            "figures": dict(self._figures),
            "incomplete": self._incomplete,
            "hasComplete": self._has_complete,
            "closing": self._closing,
        }
        return {key: value for key, value in state.items() if value}

    def add(self, round: int, results: Json, *, is_complete: bool, is_best: bool, kept: Collection[str]) -> None:
        """Takes in a released evaluation.

        Args:
            results: All that it may ever publish.
            kept: The metrics that a closing round has from the round before, in place of its own.
        """
        if kept:
            self._closing = {"round": round, "kept": sorted(kept)}
            results = select_metrics(results, _list_metrics(results) - set(kept))
        if is_best:
            self._figures.pop("best", None)
        if not _list_metrics(results):
            return
        if not is_complete:
            if kept and self._incomplete and self._incomplete.get("missing") == results.get("missing"):
                self._closing = {**self._closing, "earlier": self._incomplete}  # the two are one last evaluation
            self._incomplete = {} if self._has_complete else {"round": round, **results}
            return
        self._has_complete = True
        self._incomplete = {}
        if pooled := {name: details for name, details in results.get("pooled", {}).items() if has_figures(details)}:
            figures = {"round": round, "pooled": pooled}
            self._figures["closing" if kept else "last" if round else "initial"] = figures
            if is_best:
                self._figures["best"] = figures

    def list_results(self) -> Iterator[Json]:
        """Yields the results to publish, each with its ``round``."""
        parts = (*self._figures.values(), self._closing.get("earlier"), self._incomplete)
        by_round = {held["round"]: held for held in parts if held}
        for round, held in sorted(by_round.items()):
            yield held
            if round + 1 == self._closing.get("round"):
                tables = select_metrics(held, self._closing["kept"])
                yield {"round": round + 1, **{key: tables[key] for key in BY_METRIC if key in tables}}


def select_metrics(results: Json, names: Collection[str]) -> dict[str, Any]:
    """Returns pooled results, or those of a subgroup's row, with only these metrics. The key of a baseline has the
    form BASELINE:NAME."""
    selected = dict(results)
    for key in results.keys() & BY_METRIC:
        selected[key] = {name: entry for name, entry in results[key].items() if name.rpartition(":")[2] in names}
    if "bySilo" in results:
        selected["bySilo"] = {silo: select_metrics(own, names) for silo, own in results["bySilo"].items()}
    if PARTIAL in results:
        selected[PARTIAL] = [name for name in results[PARTIAL] if name in names]
    if "subgroups" in results:
        selected["subgroups"] = {name: _select_rows(rows, names) for name, rows in results["subgroups"].items()}
    return selected


def has_figures(details: Json) -> bool:
    return not details.keys() <= ESTIMATES


def remove_figures(results: Json) -> dict[str, Any]:
    """Returns pooled results without any counts of outcomes."""
    pooled = {
        name: {key: value for key, value in details.items() if key in ESTIMATES}
        for name, details in results.get("pooled", {}).items()
    }
    return {**results, **({"pooled": pooled} if pooled else {})}


def _list_metrics(results: Json) -> set[str]:
    return {name for own in (results, *results.get("bySilo", {}).values()) for name in own["metrics"]}


def _select_rows(published: Json, names: Collection[str]) -> Json:
    if "rows" not in published:
        return published
    rows = [select_metrics(row, names) for row in published["rows"]]
    return {"rows": rows} if rows[0]["metrics"] else {"withheld": NO_METRIC}
