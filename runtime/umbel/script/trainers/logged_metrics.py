"""Finds the job's metrics among those that a trainer logs."""

import pickle
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from umbel.common.contracts.failure_codes import METRIC_LOGGED_TOO_LATE, METRIC_NEVER_REPORTED, METRIC_NOT_A_NUMBER
from umbel.frameworks.common.pooled_logs import add_up_pooled
from umbel.script.client_link import ClientLink
from umbel.script.errors import ScriptError
from umbel.script.reported_values import TEST_PREFIXES
from umbel.sdk.metric_kinds.registry import get_kind
from umbel.sdk.pooled import Pooled
from umbel.sdk.reported_metrics import NotANumber, Remark, as_float, with_declared_names

PREFIXES = ("val_", "val/", "eval_")
NO_METRICS = "the validation has none of the job's metrics; log val_loss, or val_NAME for a NAME in spec.metrics"


def _remove_prefix(key: str) -> str:
    """Returns the name in a key such as "val_auc", or "" if the key is not of a validation."""
    return next((key.removeprefix(prefix) for prefix in PREFIXES if key.startswith(prefix)), "")


def _count_examples(metric: float) -> int:
    if not (isinstance(metric, Pooled) and metric.cells):
        return 0
    kind = get_kind(metric.kind)
    return metric.rows or kind.size(kind.to_sums(metric.cells))


class LoggedMetrics:
    """Translates a trainer's keys, such as "val_loss", into the job's names, such as "loss".

    Attributes:
        seen: The names of the metrics that this process has measured.
    """

    def __init__(self, client: ClientLink) -> None:
        self.seen: set[str] = set()
        self._client = client

    @property
    def declared(self) -> Collection[str]:
        return self._client.task.job.metrics

    def find_names(self, keys: Iterable[str]) -> dict[str, str]:
        """Returns the job's name for each key that has one."""
        names = {}
        for key in keys:
            name = _remove_prefix(key)
            if name and name in self._client.task.job.metrics:
                names[key] = name
        return names

    def find_numbers(self, logged: Mapping[str, Any]) -> dict[str, str]:
        """Returns `find_names` of the keys whose value is one number, and reports the others."""
        names = {}
        for key, name in self.find_names(logged).items():
            self.seen.add(name)
            try:
                as_float(logged[key])
                names[key] = name
            except NotANumber as error:
                code = None if logged[key] is None else METRIC_NOT_A_NUMBER
                self._client.send(Remark(f"{key} dropped", f"{key} {error}, so it is not sent", code, of_data=True))
        return names

    def find_awaited(self, keys: Iterable[str]) -> set[str]:
        """Returns the job's metrics that a validation with these keys lacks. A test set's come after the training."""
        lacking = {*self.declared} - {"loss", *self.find_names(keys).values()}
        return {name for name in lacking if not name.startswith(TEST_PREFIXES)}

    def note_reported(self, metrics: Mapping[str, Any]) -> None:
        self.seen |= {*metrics, *with_declared_names(metrics, self.declared, "evaluate")}

    def refuse_missing(self) -> None:
        """Fails the job for its metrics that the script has never measured. Call it at the script's end."""
        missing = ", ".join(sorted({*self.declared} - {"loss", *self.seen, *self._client.task.published}))
        if missing:
            self._client.send(Remark(f"{missing} missing", missing, METRIC_NEVER_REPORTED, of_data=True))

    def refuse_late(self, key: str) -> None:
        """Fails the job for one of its metrics that was logged after the validation was sent."""
        self._client.send(Remark(f"{key} not pooled", key, METRIC_LOGGED_TOO_LATE))

    def check_monitored(self, keys: Iterable[str]) -> None:
        """Checks that the job pools every metric on which the trainer bases a decision.

        Raises:
            ScriptError: A monitored metric is not pooled.
        """
        for key in keys:
            if self.find_names([key]):
                continue
            remedy = "monitor val_loss, or val_NAME for a NAME in spec.metrics (eval_NAME with Hugging Face)"
            if name := _remove_prefix(key):
                remedy = f"add {{name: {name}}} to spec.metrics"
            raise ScriptError(
                f"the trainer monitors {key}, which is local to each silo, so the silos would make different "
                f"decisions; {remedy}"
            )

    def average_over_ranks(self, logged: Mapping[str, Any]) -> dict[str, float]:
        """Returns the job's metrics for the whole silo, if each rank has validated an equal part of its examples."""
        by_rank = self._client.gather({key: float(logged[key]) for key in self.find_names(logged)})
        if any(values.keys() != by_rank[0].keys() for values in by_rank):
            raise ScriptError("the ranks log different metrics; log the job's metrics on every rank")
        return {key: sum(values[key] for values in by_rank) / len(by_rank) for key in by_rank[0]}

    def gather(self, values: list[Any]) -> list[Any]:
        """Returns the values of all ranks in one list."""
        return [value for of_rank in self._client.gather(values) for value in of_rank]

    def gather_pooled(self, parts: dict[str, list[float]], rank_examples: int) -> dict[str, list[float]]:
        """Returns the results of `umbel.metrics` that all ranks have logged, by key.

        Args:
            rank_examples: The number of examples that each rank has validated.
        """
        by_rank = self._client.gather(parts)
        gathered = {}
        for key, own in parts.items():
            of_ranks = [logged.get(key, []) for logged in by_rank]
            # If the script has gathered the predictions itself, every rank has the counts of the whole silo.
            # Counts of just one rank's examples can be equal too, as when all predictions are negative.
            are_equal = len({pickle.dumps(values) for values in of_ranks}) == 1
            is_replicated = are_equal and sum(map(_count_examples, own)) != rank_examples
            gathered[key] = own if is_replicated else [value for values in of_ranks for value in values]
        return gathered

    def merge_pooled(self, parts: Mapping[str, list[float]]) -> dict[str, float]:
        """Adds up the results of `umbel.metrics` for the batches or ranks of one validation."""
        merged, remarks = add_up_pooled(parts)
        for remark in remarks:
            self._client.send(remark)
        return merged
