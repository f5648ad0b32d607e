"""Converts a script's metrics, and remembers what it has reported and what the job has published."""

import math
from collections.abc import Collection, Mapping
from typing import Any

from umbel.script.errors import ScriptError
from umbel.script.messages import Validated
from umbel.sdk.pooled import Pooled
from umbel.sdk.reported_metrics import PREFIXES, NotANumber, ScriptMetrics, as_float, with_declared_names

TEST_PREFIXES = ("test_", "test/")
VALIDATION_PREFIXES = ("", *(prefix for prefix in PREFIXES["evaluate"] if prefix not in TEST_PREFIXES))
TOLERANCE = 1e-6  # relative; a GPU need not give the same last digits twice


def convert_to_floats(metrics: Mapping[str, Any]) -> ScriptMetrics:
    """Converts a framework's tensors to numbers that can be sent. Results of `umbel.metrics` stay as they are.

    Raises:
        ScriptError: A value is not a single number.
    """
    converted = ScriptMetrics()
    for name, value in metrics.items():
        try:
            converted[name] = value if isinstance(value, Pooled) else as_float(value)
        except NotANumber as error:
            raise ScriptError(f"metric {name} {error}; report one number for each name") from None
    return converted


def _is_same_measurement(value: float, earlier: float) -> bool:
    """Compares results of `umbel.metrics` by their counts, since two sets may both have a recall of 1, or no AUC."""
    if not (isinstance(value, Pooled) and isinstance(earlier, Pooled)):
        return math.isclose(value, earlier, rel_tol=TOLERANCE)
    if value.kind != earlier.kind or value.cells.keys() != earlier.cells.keys():
        return False
    return all(math.isclose(cell, earlier.cells[key], rel_tol=TOLERANCE) for key, cell in value.cells.items())


class ReportedValues:
    """The history of one process's metrics, against which a `report` after the loop is compared.

    Attributes:
        published: The last pooled value of each metric that this process has received.
    """

    def __init__(self) -> None:
        self.published: dict[str, float] = {}
        self._sent: dict[str, tuple[int, float]] = {}  # the last example count and value of each metric

    def note_sent(self, validated: Validated) -> None:
        self._sent |= {name: (validated.examples, value) for name, value in validated.metrics.items()}

    def was_sent(self, name: str) -> bool:
        return name in self._sent

    def has_new_name(self, names: Collection[str]) -> bool:
        """Whether a name is neither published nor that of a validation whose value the job has withheld."""
        return not all(name in self.published or self._has_validation(name) for name in names)

    def find_repeated(self, validated: Validated) -> dict[str, float]:
        """Returns the published values of the metrics that have the same count and value as when last sent."""
        repeated = {}
        for name in validated.metrics.keys() & self._sent.keys() & self.published.keys():
            examples, earlier = self._sent[name]
            if examples == validated.examples and _is_same_measurement(validated.metrics[name], earlier):
                repeated[name] = self.published[name]
        return repeated

    def resolve_names(self, metrics: Mapping[str, float], declared: Collection[str]) -> ScriptMetrics:
        """Lets ``val_loss`` count as ``loss``, but ``test_loss`` only if the script has no validation loss."""
        resolved = ScriptMetrics(with_declared_names(metrics, declared, "evaluate"))
        for name in resolved.keys() - metrics.keys():
            if any(prefix + name in metrics for prefix in TEST_PREFIXES) and self._has_validation(name):
                del resolved[name]
        resolved.has_final_names = True
        return resolved

    def _has_validation(self, name: str) -> bool:
        if any(prefix + name in self._sent for prefix in VALIDATION_PREFIXES):
            return True
        # After a restart, only the published names are known. A test metric would have been published under both.
        return name in self.published and not any(prefix + name in self.published for prefix in TEST_PREFIXES)
