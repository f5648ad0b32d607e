"""Finds the defaults of a built-in strategy that a job's author should know of.

They are no risks, since the job may well be healthy.
"""

from collections.abc import Iterator

from umbel.manifest import strategies
from umbel.manifest.fields.job import FederatedJob
from umbel.manifest.traits import Trait


def describe_defaults(job: FederatedJob) -> Iterator[str]:
    """Yields a notice if a resolved job has left out a parameter whose default cannot suit every model.

    Runs and simulations print it before round 1, and the operator records it as a Normal Event.
    """
    strategy = job.spec.strategy
    profile = strategies.STRATEGIES.get(strategy.name)
    given = job.defaults.given_parameters
    if profile is None or given is None or job.spec.app.program or not job.spec.rounds.total:
        return
    name = "serverLearningRate"
    if name not in given and Trait.ADAPTIVE_STEP in profile.traits:
        sweep = f"umbel compare JOB --sweep strategy.parameters.{name}=0.001,0.01,0.1,1,10,100"
        yield (
            f"spec.strategy.parameters.{name}: is not set, so it defaults to {strategy.parameters[name]:g}; "
            f"{strategy.name} {Trait.ADAPTIVE_STEP.value}, so scale a regression's target to about 1, and choose the "
            f"rate with `{sweep}`"
        )
