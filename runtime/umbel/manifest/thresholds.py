"""Says how many rows a silo needs to take part in an analysis, and who applies the other rules.

By default each silo applies the rules for cells and for rows per parameter to its own rows, and sits out whatever it is
too small for. With ``rulesApplyTo: Sum``, the server applies them to the sum over all silos instead. A silo cannot see
that sum, so this needs secure aggregation and the consent of its site.
"""

from collections.abc import Mapping
from typing import Any, Protocol

TRUSTS_THE_HUB = (
    "With rulesApplyTo: Sum, this silo adds its rows to a sum even if it has too few for a cell or for a model. It "
    "cannot check that the other silos add enough, so it trusts the hub to apply those rules to the sum. If the others "
    "add no rows, the hub sees this silo's own values, despite secure aggregation."
)
CHECKS_OFF = (
    "This analysis has switched the disclosure checks off, with minExamples: 1. Its results can show one patient's "
    "values to everyone who reads them. With the default policy.privacy.minExamples, this silo would refuse it."
)


class AnalysisTerms(Protocol):
    """The part of a job that sets its thresholds. `JobTerms` and the contexts of questions and programs have it."""

    @property
    def analysis(self) -> Mapping[str, Any] | None: ...

    @property
    def min_examples(self) -> int: ...


def rules_on_sum(terms: AnalysisTerms) -> bool:
    return (terms.analysis or {}).get("rulesApplyTo") == "Sum"


def is_rounded(terms: AnalysisTerms) -> bool:
    return (terms.analysis or {}).get("results") == "Rounded"


def silo_minimum(terms: AnalysisTerms, needed: int = 0) -> int:
    """Returns the fewest rows that a silo contributes to a step or a column.

    Args:
        needed: The number of rows that a model needs.
    """
    declared = int((terms.analysis or {}).get("minSiloRows") or 1)
    return declared if rules_on_sum(terms) else max(declared, terms.min_examples, needed)


def counts_small_silos(terms: AnalysisTerms) -> bool:
    """Whether a silo adds even a number below `minExamples` to the count of the rows that are left out."""
    return rules_on_sum(terms) or (terms.analysis or {}).get("minSiloRows") is not None
