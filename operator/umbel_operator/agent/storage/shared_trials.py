"""Stores the metrics of each trial that was run with --share, and finds the trials that match a job.

The agent checks everything that a job's terms specify. Only the client can read the data, so the client compares the
data's digest.
"""

from collections.abc import Callable, Sequence

from pydantic import BaseModel, TypeAdapter

from umbel.common.contracts.gain_baselines import (
    ALONE,
    BEST_ALONE,
    BaselineMetrics,
    MetricExtremes,
    TrialMetrics,
    describe_code,
    describe_training,
    list_differences,
    needs_trials,
)
from umbel.privacy.terms import JobTerms
from umbel_operator.agent.storage.privacy import PrivacyStore
from umbel_operator.agent.values.federatedclient import FederatedClient

DOCUMENT = "shared-trials.json"
MAX_TRIALS = 50  # the oldest go first, since the ledgers share a Secret's megabyte with them
ONLY_LAST_ROUND = (
    f"It is of Umbel 0.7, and gives only {ALONE}. For {BEST_ALONE}, repeat `umbel agent try MANIFEST --train --share` "
    "before its client starts."
)


class SharedTrial(BaseModel, frozen=True):
    """A trial that jobs may be compared with.

    Attributes:
        min_examples: The threshold that the trial used to decide what a per-silo table would withhold.
        extremes: The values for the baseline BestAlone, or None if the trial or its agent ran Umbel 0.7.
    """

    job: str
    time: str
    setup: dict[str, str]
    min_examples: int
    last: BaselineMetrics
    extremes: MetricExtremes | None = None

    def list_differences(self, client: FederatedClient, terms: JobTerms) -> list[str]:
        """Returns what keeps it from fitting a job, apart from the data."""
        assert terms.comparison is not None
        config = terms.config_of(client.silo)
        training = describe_training(config, terms.seed, terms.comparison.rounds, terms.comparison.initial)
        differences = list_differences(self.setup, training | describe_code(client.image, client.client))
        if terms.by_silo and self.min_examples < terms.min_examples:
            differences.append("privacy.minExamples")
        return differences


_STORED = TypeAdapter(list[SharedTrial])


def wants_trial(terms: JobTerms, silo: str) -> bool:
    return terms.comparison is not None and needs_trials(terms.comparison.baselines) and not terms.only_evaluates(silo)


async def read_shared(store: PrivacyStore) -> list[SharedTrial]:
    """Returns the latest first."""
    return _parse(await store.read(DOCUMENT))


async def update_shared(store: PrivacyStore, change: Callable[[list[SharedTrial]], list[SharedTrial]]) -> None:
    while True:
        before = await store.read(DOCUMENT)
        if await store.replace(DOCUMENT, before, _STORED.dump_json(change(_parse(before))[:MAX_TRIALS]).decode()):
            return


def _parse(text: str) -> list[SharedTrial]:
    """A damaged document shares nothing."""
    try:
        return _STORED.validate_json(text)
    except ValueError:
        return []


async def find_fitting(store: PrivacyStore, client: FederatedClient, terms: JobTerms) -> list[TrialMetrics]:
    """Returns the metrics of the shared trials that fit a job, the latest first."""
    trials = await read_shared(store) if wants_trial(terms, client.silo) else []
    return [TrialMetrics(trial.last, trial.extremes) for trial in trials if not trial.list_differences(client, terms)]


def describe_fit(trials: Sequence[SharedTrial], client: FederatedClient, terms: JobTerms) -> str:
    """Tells the administrator whether this silo will be compared with its training alone."""
    fitting = next((trial for trial in trials if not trial.list_differences(client, terms)), None)
    if fitting is not None:
        fit = f"This silo's shared trial of {fitting.time} fits, if its client finds the same data when it starts."
        lacks_best = fitting.extremes is None and terms.comparison and BEST_ALONE in terms.comparison.baselines
        return f"{fit} {ONLY_LAST_ROUND}" if lacks_best else fit
    nearest = min(trials, key=lambda trial: len(trial.list_differences(client, terms)), default=None)
    why = f": that of {nearest.time} differs in {', '.join(nearest.list_differences(client, terms))}" if nearest else ""
    return (
        f"This silo has no shared trial that fits{why}. It takes part, but is not compared with training alone, "
        "unless you run `umbel agent try MANIFEST --train --share` before its client starts."
    )
