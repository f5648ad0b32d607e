"""Says which kinds of sums a silo sends for an analysis, for its administrator.

The list follows from the steps, and not from one run: a silo that is too small to fit a model alone still sends that
model's sums in the job. A test checks it against the questions that analyses ask.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from umbel.analytics.rows import Step
from umbel.manifest.fields.analysis import Analysis, Describe, Glm, Survival, Trees


class SumKind(NamedTuple):
    """One kind of sums that a silo can send.

    Attributes:
        questions: A regular expression for the names of the questions that these sums answer.
        results: The disclosure rules under which the sums are sent, or None for both rule sets.
        by_silo: Whether the sums are sent only with ``results.bySilo``.
    """

    text: str
    questions: str
    is_sent_for: Callable[[Step], Any]
    results: str | None = None
    by_silo: bool = False


def _is_cox(step: Step) -> bool:
    return isinstance(step, Survival) and bool(step.formula)


def _is_model(step: Step) -> bool:
    return isinstance(step, Glm) or _is_cox(step)


KINDS = (
    SumKind(
        "Whether the silo takes part, which columns it has not collected, and its numbers of used and dropped rows.",
        "not_collected|filtered_rows",
        lambda step: True,
    ),
    SumKind(
        "Counts by group, level and range of values. Sums of the values, their powers, products and any weights.",
        "describe_.*",
        lambda step: isinstance(step, Describe),
    ),
    SumKind(
        "Counts of events and of censored rows by group and time, sums of any weights, and the total of the times.",
        "survival_.*|curve_.*",
        lambda step: isinstance(step, Survival),
    ),
    SumKind(
        "Counts, sums and products of a model's terms, also by outcome, and counts of rows that it could single out.",
        "(glm|cox)_survey|model_.*|event_products|lone_persons",
        _is_model,
    ),
    SumKind(
        "A model's log-likelihood with its first and second derivatives, in each iteration, and sums of its residuals.",
        "(glm|cox)_derivatives|glm_constants",
        _is_model,
    ),
    SumKind(
        "Counts by outcome and by range of the predicted probability, for the AUC.",
        "glm_ranks",
        lambda step: isinstance(step, Glm) and step.auc,
    ),
    SumKind("Counts of comparable and of concordant pairs of rows.", "cox_concordance", _is_cox, results="Rounded"),
    SumKind(
        "Counts and sums of gradients, by range of each feature in each leaf. These often reveal single rows.",
        "trees_.*",
        lambda step: isinstance(step, Trees),
    ),
    SumKind(
        "Cross tables of a model's terms, with which the hub checks that its covariance matrix has no small cell.",
        "term_.*",
        lambda step: isinstance(step, Glm | Survival) and step.covariance,
        results="Exact",
    ),
    SumKind(
        "No sum: this silo's own rounded means and coefficients, which are published under its name.",
        "own_estimates",
        lambda step: isinstance(step, Describe) or _is_model(step),
        by_silo=True,
    ),
)


def list_sent_sums(analysis: Analysis, *, by_silo: bool) -> dict[SumKind, list[int]]:
    """Returns each kind that a silo can be asked for, with the numbers of the steps that need it."""
    sent = {}
    for kind in KINDS:
        numbers = [number for number, step in enumerate(analysis.steps, 1) if kind.is_sent_for(step.settings)]
        if numbers and kind.results in (None, analysis.precision) and (by_silo or not kind.by_silo):
            sent[kind] = numbers
    return sent
