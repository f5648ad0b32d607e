"""Says what leaves a silo under a job's terms, what protects it, and what does not. Pure."""

import math
from collections.abc import Iterator, Mapping

from umbel.common.contracts.subgroup_levels import describe_subgroups
from umbel.manifest.thresholds import counts_small_silos, is_rounded, silo_minimum
from umbel.privacy.terms import JobTerms, NoiseTerms
from umbel.tables.settings import counts_persons
from umbel_operator.agent.approval_page.parts import Statement
from umbel_operator.agent.settings.site import SiteFile
from umbel_operator.agent.values.request import ApprovalRequest

HUB_READS = "The hub gets this silo's updates without noise or masks, and may be able to reconstruct rows from them."
COLUMN_NAMES = (
    "If the job trains with scikit-learn and lists no features, the hub's server sees the names of the model's input "
    "columns. A name can contain a value, such as a category. If enough silos have the same names, the model has them."
)
WITH_UPDATE = (
    "Statistics of the data that the model stores, such as a column's mean; the number of training steps; and what the "
    "job's algorithm asks for, such as a loss or a gradient."
)
POOLED = (
    "Some come with counts, such as the rows of each class, or for an AUC, nearly each row's score and label. A "
    "detector counts each class's objects and images, and sends nearly each detection's class, score and outcome, but "
    "no box. A speech or translation model sends totals of words and errors, but no text."
)
CALIBRATION = (
    "An AUC of predicted risks comes with this silo's calibration slope, calibration intercept, ratio of observed to "
    "expected events, and Brier score. These disclose this silo's number of events. They are withheld for a score "
    "with five or fewer levels, such as a yes-or-no rule, because they could reveal the outcomes at each level."
)
OWN_EVENTS = (
    "They can give this silo's number of events, even if its AUC is withheld for a rare class: the accuracy of a model "
    "that flags nobody is the share of rows without an event. A mean or an RMSE can give one extreme value."
)
PARTIAL_METRICS = (
    "If some rows lack a value for a metric, the hub promises to withhold it, or to publish only its rounded value "
    "and interval. The hub's server can still subtract the sums of two metrics, which can reveal the outcomes of those "
    "rows. A plain number, such as the result of np.nanmean, does not show that rows lack a value. Nor does it show a "
    "rare class, so it is published even if it rests on one patient's outcome."
)
OWN_VALUES = "The hub's server sees this silo's own values."
# For each unit: what is protected, and what the two neighboring datasets differ in.
UNITS = {
    "Example": ("One row of the dataset. A person with several rows is protected less.", "one row"),
    "Person": ("All rows of one person in this silo, as the job's code assigns rows to persons.", "one person"),
    "Member": ("All data of this silo together.", "one silo"),
}


def leaving(terms: JobTerms | None, site: SiteFile, request: ApprovalRequest) -> Iterator[Statement]:
    masks = terms.secure_aggregation if terms else ""
    noise = terms.noise if terms else None
    who_sees = OWN_VALUES
    if noise is not None and noise.in_silos:
        who_sees = "The hub's server sees this silo's own values, with that noise."
    if terms is not None and masks:
        who_sees = f"They are masked: the hub's server sees only their sum over at least {terms.threshold} silos."
    floor = f"at least {request.privacy['minCohort']} silos and {request.privacy['minExamples']} rows"
    if terms is not None and terms.preparing_silos and not terms.only_evaluates(site.silo):
        masked = f"They are masked in a sum over {len(terms.preparing_silos)} silos." if masks else who_sees
        words = f"Counts and sums over this silo's rows, before the training. {masked} Their result goes to every silo"
        yield Statement("Preparation", f"{words}, and is stored with the model. Sums can reveal single rows.")
    if terms is not None and terms.program:
        yield Statement("Sums", f"Counts and sums over this silo's rows, as answers to the job's questions. {who_sees}")
        promise = f"Umbel's analyses publish only values of {floor}; this silo cannot check what the hub publishes."
        yield Statement("Results", f"Whoever can read the job at the hub gets its results. {promise}")
        if terms.analysis is not None:
            yield Statement("Disclosure rules", _disclosure_rules(terms))
            yield Statement("Smallest part", _smallest_part(terms))
        yield Statement("Refusals", "If the silo refuses a question, the hub learns the reason and the silo's name.")
    elif terms is not None and terms.only_evaluates(site.silo):
        yield Statement("Model updates", "None. This silo only tests the model, and its client refuses to train.")
        yield from _test_results(terms, who_sees if terms.is_masked_evaluation else OWN_VALUES)
    else:
        noised = "They get noise before they leave the silo. " if noise and noise.unit != "Member" else ""
        yield Statement("Model updates", f"The changes that this silo's data makes to the model. {noised}{who_sees}")
        if noise is None:
            yield Statement("With each update", f"{WITH_UPDATE} {who_sees}")
        if noise is None and not masks:
            yield Statement("Names of columns", COLUMN_NAMES)
        if terms is not None and masks:
            who_sees += _describe_smallest_sum(terms)
        yield _metrics(terms, "They are not masked." if terms and masks and terms.by_silo else f"{noised}{who_sees}")
        promise = f"The hub promises to publish only what comes from {floor}."
        if request.individual_release or request.privacy["minCohort"] == 1:
            promise = "That model can be this silo's update alone, unchanged."
        yield Statement(
            "The model",
            "All silos of the job get the combined model in each round, and so does whoever can read the job at the "
            f"hub. {promise}",
        )
    yield Statement("What is counted", _counted(terms, site, request))
    if terms is not None and terms.by_silo:
        yield _by_silo(terms, is_test_silo=terms.only_evaluates(site.silo))
    counted = "The hub's server and the other silos learn" if masks else "The hub's server learns"
    size = f"{counted} how many rows, or persons, this silo has."
    if not (masks or noise or (terms and terms.program)):
        size += " At the end it learns whether the data have changed, and publishes only in how many silos they have."
    yield Statement("Size", size)
    yield Statement(
        "Participation",
        "The hub learns the names of the silo and its datasets, its network address, when it takes part, how long it "
        "takes, and why it refuses or fails. Logs stay in the silo. All connections are encrypted.",
    )
    if site.policy.share_exceptions and noise is None:
        yield Statement(
            "Errors", "If the job's code fails, its author learns the error's type and line, but not its text."
        )
    if site.policy.pause_after_seconds is not None:
        yield Statement(
            "Pauses", "The hub learns when this silo pauses, and thus that it was faster than another silo."
        )
    if terms is not None and masks:
        others = ", ".join(name for name in terms.silos if name != site.silo)
        yield Statement("Other silos", "The sums include these silos.", others)


def _describe_smallest_sum(terms: JobTerms) -> str:
    if terms.min_cohort >= terms.threshold:
        return ""
    fewest = "this silo's own value" if terms.min_cohort < 2 else f"a sum over only {terms.min_cohort} silos"
    return f" If other silos do not report a metric, it can be {fewest}."


def _test_results(terms: JobTerms, who_sees: str) -> Iterator[Statement]:
    if terms.is_masked_evaluation:
        who_sees += _describe_smallest_sum(terms)
    yield _metrics(terms, f"A mean may come with the sum of its values' squares. {who_sees}")
    yield Statement("Missing values", PARTIAL_METRICS)
    if terms.subgroups:
        yield Statement(
            "Subgroups",
            "The same counts and sums are sent for each of these groups. From them, even under masks, the hub's "
            "server can often read one person's score, outcome and groups, though no name. It promises to merge groups "
            f"until each published one has at least {terms.min_examples} rows. Readers can still subtract two groups "
            "that are nearly the same.",
            describe_subgroups(terms.subgroups),
        )


def _by_silo(terms: JobTerms, *, is_test_silo: bool) -> Statement:
    disclosed = "estimates" if terms.program else "metrics"
    words = (
        f"As an exception to the minimum number of silos, whoever can read the job's results sees this silo's own "
        f"{disclosed} under its name, if they come from at least {terms.min_examples} rows."
    )
    if not terms.program:
        words += f" {OWN_EVENTS}"
    if is_test_silo:
        words += f" {CALIBRATION}"
    if terms.secure_aggregation:
        words += " These values are not masked: the hub's server sees them, and the sums and counts behind them."
    return Statement("Results by silo", f"{words} A silo that does not consent takes no part in the job.")


def _disclosure_rules(terms: JobTerms) -> str:
    if terms.min_examples == 1:
        return "The checks are disabled: no count is hidden, and no step is refused for what it reveals."
    hidden = f"Counts below {terms.min_examples} are hidden"
    if is_rounded(terms):
        return (
            f"{hidden}, and all other results are rounded. That stops accidents, but not an analyst who sets out to "
            "find one person's values. The hub holds the exact sums."
        )
    return (
        f"{hidden}. All other results are exact, so two steps or two jobs that differ by one person give that "
        "person's values."
    )


def _counted(terms: JobTerms | None, site: SiteFile, request: ApprovalRequest) -> str:
    rows = "count rows, and not persons: one person with many rows can be mistaken for a group."
    if terms is None or terms.only_evaluates(site.silo) or not counts_persons(terms.analysis, terms.preparation):
        return f"This job's thresholds {rows}"
    dataset = site.datasets.get(request.dataset)
    if not (dataset and dataset.table and dataset.table.person):
        return (
            "Rows, and not persons: one person with many rows can be mistaken for a group. If a person can have "
            "several rows, the site file should name the identifying column as the table's `person`."
        )
    if terms.program:
        return "Persons: the thresholds count each once, however many rows they have. Their identifiers stay here."
    return f"The preparation counts persons. The thresholds of the training and its metrics {rows}"


def _smallest_part(terms: JobTerms) -> str:
    least = silo_minimum(terms)
    if least == 1:
        return "This silo takes part in a step even with a single row."
    words = f"This silo skips a step if it has fewer than {least} usable rows."
    return words + (" It then still reports their number, however small." if counts_small_silos(terms) else "")


def _metrics(terms: JobTerms | None, who_sees: str) -> Statement:
    if terms is None:
        return Statement("Metrics", f"The loss, and any other number that the job's code reports. {POOLED} {who_sees}")
    if terms.noise is None or terms.noise.unit == "Member":
        return Statement("Metrics", f"Measures of the model's quality. {POOLED} {who_sees}", ", ".join(terms.metrics))
    bounded = [name for name, (low, high) in terms.ranges.items() if math.isfinite(high - low)]
    if not bounded or not terms.noise.evaluations:
        return Statement("Metrics", "None leave this silo.")
    return Statement(
        "Metrics", f"Only the counts behind these measures of the model's quality. {who_sees}", ", ".join(bounded)
    )


def guarantee(terms: JobTerms | None, spending: str) -> Iterator[Statement]:
    noise = None if terms is None else terms.noise
    if terms is None or noise is None:
        yield Statement("None", "This job adds no noise. Nothing limits what its results can reveal about one person.")
        return
    protected, unit = UNITS[noise.unit]
    yield Statement("Unit", protected)
    rounds = f"{noise.rounds} round{'s' if noise.rounds != 1 else ''}"
    budget = f"ε = {noise.epsilon:g} and δ = {noise.delta:g} for the whole job, with its {rounds}."
    yield Statement("Budget", f"{budget} A smaller ε protects more.")
    yield Statement(
        "Neighboring datasets",
        f"ε compares two datasets of the same size. In one, {unit} contributes, and in the other it contributes "
        "nothing. If its data is replaced by other data, ε is about twice as large, or more for a large ε.",
    )
    yield Statement("In plain words", _meaning(noise, unit))
    if noise.unit == "Member":
        yield Statement("Holds against", "Other silos and readers of the model, if the hub really adds the noise.")
    else:
        yield Statement("Holds against", "Everybody outside this silo, including the hub: the noise is added here.")
    if spending:
        yield Statement("All jobs together", spending)


def _meaning(noise: NoiseTerms, unit: str) -> str:
    """Under (ε, δ), the two error rates of any test add up to at least 2(1 - δ) / (1 + e^ε): Kairouz et al. 2015."""
    percent_right = math.ceil(1000 * (1 - (1 - noise.delta) / (1 + math.exp(min(noise.epsilon, 100))))) / 10
    attacker = f"Somebody who knows all other data, and has to guess with even odds whether {unit} has contributed,"
    if percent_right >= 100:
        return (
            f"{attacker} may be right almost always. The bound says little, although the noise still hinders attacks."
        )
    return f"{attacker} is right at most {percent_right:g} % of the time. Guessing blindly gives 50 %."


def limits(terms: JobTerms | None, site: SiteFile) -> Iterator[Statement]:
    masks = terms.secure_aggregation if terms else ""
    noise = terms.noise if terms else None
    yield Statement(
        "The code",
        "Everything on this page assumes that the job's code is honest. It reads the data and contains Umbel's "
        "client, so code that is meant to leak data can do so. Have it reviewed.",
    )
    if terms is not None and terms.program:
        words = "Sums can reveal single rows to the hub, such as when two sums differ by one row, or in boosted trees."
        yield Statement("Sums", words)
    elif terms is not None and terms.only_evaluates(site.silo):
        words = "A metric such as the AUC is sent as a histogram of scores by outcome, in which a bin can hold one row."
        if terms.is_masked_evaluation:
            words += " The sum over the silos hides which silo a row is from, but not its score and outcome."
        yield Statement("Scores", words)
    elif noise is None or noise.unit == "Member":
        words = "Updates, and their sums, can let the hub reconstruct rows." if masks else HUB_READS
        yield Statement("Updates", words)
        if noise is None:
            yield Statement("The model", "A model can memorize rows, and reveal whether somebody's data was used.")
    else:
        words = "Statistics that the code takes from the data itself, such as a mean or a vocabulary, get no noise."
        yield Statement("Outside training", words)
        if noise.unit == "Example" and not site.policy.privacy.declared_loss:
            words = (
                "If the code has a training loop of its own, ε holds only if its loss treats each row by itself. Umbel "
                "tests that, but cannot prove it. With policy.privacy.declaredLoss, this silo would refuse such code."
            )
            yield Statement("The training loop", words)
    if noise is not None:
        words = "Each further job, and each other silo that has data of the same person, adds to ε."
        yield Statement("Other jobs", f"{words} What is true of a whole group of people can still be learned.")
    if terms is not None and masks:
        words = _collusion(terms)
        if masks == "Quorum":
            words += " The hub can also estimate this silo's part by excluding this silo from one sum."
        if site.policy.privacy.pins is None:
            words += " This silo has not pinned the others' keys, so the hub could pose as them."
        if noise is None:
            words += " Where few values are possible, as for a count or an accuracy, a sum can show this silo's own."
        yield Statement("Masks", words)
        if terms.weights is not None and site.silo in terms.silos:
            yield _weights(terms, terms.weights, site.silo)
    yield Statement("Withdrawal", "What has left the silo cannot be taken back, even if a person withdraws later.")


def _weights(terms: JobTerms, weights: Mapping[str, int], silo: str) -> Statement:
    """Describes how much of a weighted sum can be this silo's. Its share is largest in the smallest sum that the terms
    allow, together with the silos of the lowest weights."""
    own_weight = weights.get(silo, 0)
    others = sorted(weights.get(name, 0) for name in terms.silos if name != silo)[: terms.threshold - 1]
    share = math.ceil(100 * own_weight / max(1, own_weight + sum(others)))
    words = (
        f"The job gives each silo a weight. This silo's update can have up to {share} % of the weight in a sum. The "
        "closer that is to 100 %, the less the masks hide."
    )
    return Statement("Weights", words, ", ".join(f"{name}: {weights.get(name, 0)}" for name in terms.silos))


def _collusion(terms: JobTerms) -> str:
    """Describes how many silos must collude with the hub to unmask this one. Under Quorum, a hub with enough helpers
    can have two quorums confirm different sets of survivors."""
    silos = len(terms.silos)
    enough = min(silos - 1, 2 * terms.threshold - silos) if terms.secure_aggregation == "Quorum" else silos - 1
    if enough == silos - 1:
        return f"If all {enough} other silos work with the hub, it can subtract their parts from the sum."
    helpers = "even one other silo works" if enough == 1 else f"{enough} of the {silos - 1} other silos work"
    reason = f"that is twice the quorum of {terms.threshold}, less the {silos} silos"
    return f"If {helpers} with the hub, it can unmask this silo's part: {reason}."
