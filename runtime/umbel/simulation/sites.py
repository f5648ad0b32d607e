"""Evaluates a simulation's final models at each of the manifest's silos, for the table of `umbel compare`.

A model that does well at home can fail elsewhere, and a mean over the silos hides that. Only a simulation can show it
for local and pooled training too, since only it has all models and all data in one place.
"""

from collections.abc import Callable, Iterator

from umbel.aggregation.release import Floors, Releaser
from umbel.core.task_batch import FailedCall, TaskBatch
from umbel.simulation.baselines import Baseline, LocalBaseline
from umbel.simulation.clients import SCRIPT_ENDED
from umbel.simulation.complaints import describe_fault
from umbel.simulation.scripted_silos import ScriptedSilos
from umbel.simulation.simulator import Simulator

MOST_SILOS = 20  # the local models need the square of this many evaluations

SiteMetrics = dict[str, dict[str, dict[str, float]]]  # by the silo that has trained alone, or ""; by site; by name


def at_sites(simulator: Simulator | Baseline, complain: Callable[[str], None]) -> SiteMetrics:
    """Returns the final models' metrics at each site.

    A site with fewer held-out examples than ``minExamples`` gets no metrics, as in a real job.
    """
    if isinstance(simulator.clients, ScriptedSilos):
        with simulator.clients.as_test_silos():
            return _evaluate_at_sites(simulator, complain)
    return _evaluate_at_sites(simulator, complain)


def _evaluate_at_sites(simulator: Simulator | Baseline, complain: Callable[[str], None]) -> SiteMetrics:
    spec = simulator.clients.plan.job.spec
    ranges = {metric.name: metric.range for metric in spec.metrics}
    floors = Floors(1, spec.privacy.min_examples)
    site_metrics: SiteMetrics = {}
    for owner in simulator.trainers() if isinstance(simulator, LocalBaseline) else [""]:
        site_metrics[owner] = {}
        sites = site_metrics[owner]
        for work, (answer,) in simulator.clients.evaluate_each(_evaluations(simulator, owner)):
            if isinstance(answer, FailedCall):
                if answer != SCRIPT_ENDED:  # a script need not validate
                    complain(describe_fault(work.silos[0], answer))
                continue
            releaser = Releaser(ranges, floors)
            sums = releaser.reducer()
            sums.add(answer.examples, answer.metrics)
            sites[work.silos[0]] = dict(releaser.release("evaluate", version=0, reducer=sums).values)
    return site_metrics


def _evaluations(simulator: Simulator | Baseline, owner: str) -> Iterator[TaskBatch]:
    for site in simulator.clients.plan.names:
        if isinstance(simulator, Simulator):
            yield simulator.newest_for(site)
        else:
            model = simulator.start_of([owner])
            version = simulator.version
            yield TaskBatch(model, version, version, [site], states=simulator.states([owner or site]))
