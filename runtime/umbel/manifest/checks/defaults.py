"""Finds the defaults that a job's author should know of: those of a built-in strategy, and those that have changed.

They are no risks, since the job may well be healthy.
"""

from collections.abc import Iterator

from umbel.manifest import strategies
from umbel.manifest.fields.job import FederatedJob
from umbel.manifest.fields.rounds import MEANS
from umbel.manifest.migration import is_new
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


def describe_changed_defaults(job: FederatedJob) -> Iterator[str]:
    """Yields a line for each unset field that makes a new job behave otherwise than under the previous release."""
    spec = job.spec
    if not is_new(job):
        return
    if spec.app.script and not spec.rounds.has_total:
        yield "spec.rounds.total: the script is no longer ended after 50 rounds; set it if its loop has no length"
    if not spec.rounds.has_timeout and not spec.pool:
        yield "spec.rounds.timeoutSeconds: after 600 s, a round is now extended for a silo that is still working"
    if not spec.is_set("preflight") and not (spec.pool or spec.app.program or spec.continue_from):
        yield "spec.preflight: each silo now tries the job before round 1"
    if spec.has_secret_seeds:
        yield "spec.seed: each real silo now draws secret random numbers; set it to get the same model in every run"
    if spec.analysis and not spec.analysis.is_set("precision"):
        yield "spec.analysis.results: the results are now rounded; Exact needs each site's allowExactResults"
    for number, step in enumerate(spec.analysis.steps if spec.analysis else ()):
        if step.glm and step.glm.weights and step.glm.robust is None:
            yield f"spec.analysis.steps[{number}].glm.robust: a weighted model now has robust standard errors"
    noise = spec.privacy.differential_privacy
    if noise and noise.is_tight and not noise.is_set("accounting"):
        yield "spec.privacy.differentialPrivacy.accounting: PLD now plans the noise, so the same epsilon needs less"
    for number, metric in enumerate(spec.metrics):
        if metric.name not in MEANS and not metric.is_set("mean"):
            yield (
                f"spec.metrics[{number}].mean: a plain number for {metric.name} now fails the job; report it with "
                "umbel.metrics, or set mean: true if it is a mean over examples"
            )
