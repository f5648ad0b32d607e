"""Says what spec.results.compareWith sends, for `pending` and the page for a data owner. Pure."""

from umbel.common.contracts.gain_baselines import ALONE, BEST_ALONE, INITIAL, count_needed_silos
from umbel.privacy.terms import JobTerms

BASELINES = {
    ALONE: "the model that this silo trained on its own in a trial",
    BEST_ALONE: "the best value that this silo has reached in any round of a trial",
    INITIAL: "the initial model",
}


def _describe_blur(party: str) -> str:
    """Returns sentences without the last period."""
    return (
        f"{party} blurs each difference by a secret factor between 0.95 and 1.05. "
        "Without that, the published digits can reveal this silo's own value. Even with blurring, that value can "
        "still be narrowed down if most other silos have no difference"
    )


def describe_comparison(terms: JobTerms, silo: str) -> str:
    """Returns "" if the silo sends nothing for it."""
    if terms.comparison is None or terms.only_evaluates(silo):
        return ""
    baselines = ", and from ".join(words for name, words in BASELINES.items() if name in terms.comparison.baselines)
    needed = count_needed_silos(terms.min_cohort, by_silo=terms.by_silo)
    if terms.by_silo:
        who_sees = "This silo's own values for these models are published under its name."
    elif terms.secure_aggregation:
        who_sees = (
            f"That is masked: the hub's server sees only sums over at least {needed} silos, and how many take part. "
            f"{_describe_blur('The client of this silo')}, or by a server that sees a hundred equal evaluations."
        )
    else:
        who_sees = f"The hub's server sees this silo's own values for these models. {_describe_blur('The server')}."
    return (
        f"With each evaluation, this silo reports for each metric how much the job's model differs from {baselines}. "
        f"It also reports which is better, without sending a model. {who_sees} For the last model, the hub publishes "
        f"the mean over at least {needed} silos, its interval, and how many have improved. If all or none have "
        "improved, that also reveals this silo's outcome."
    )
