"""Finds the defaults of a built-in strategy that a job's author should know of.

Runs and simulations print these notices before round 1, and the operator records each as a Normal Event. They are no
risks, since the job may well be healthy.
"""

from __future__ import annotations

from collections.abc import Iterator

from umbel.manifest import strategies
from umbel.manifest.fields.job import FederatedJob
from umbel.manifest.traits import Trait


def describe_defaults(job: FederatedJob) -> Iterator[str]:
    """Yields a notice for each parameter that the author of a resolved job has left out, if no default suits every
    model, or if 0.4.0 had another one."""
    strategy = job.spec.strategy
    profile = strategies.STRATEGIES.get(strategy.name)
    given = job.defaults.given_parameters
    if profile is None or given is None or job.spec.app.program or not job.spec.rounds.total:
        return
    for name, value in strategy.parameters.items():
        if name in given:
            continue
        earlier = profile.earlier.get(name, value)
        notice = f"spec.strategy.parameters.{name}: is left out, so it is {value:g}"
        if earlier != value:
            notice += f" ({earlier:g} in Umbel 0.4.0)"
        if name == "serverLearningRate" and Trait.ADAPTIVE_STEP in profile.traits:
            sweep = f"umbel compare JOB --sweep strategy.parameters.{name}=0.001,0.01,0.1,1,10,100"
            yield f"{notice}; {strategy.name} {Trait.ADAPTIVE_STEP.value}, so choose it with `{sweep}`"
        elif earlier != value:
            yield f"{notice}; give a value to omit this notice"
