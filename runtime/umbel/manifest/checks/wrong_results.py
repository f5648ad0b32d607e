"""Refuses settings with which a job would run, but could not give the result that they ask for.

They apply only to new jobs. The CRD has no rules for them, because it cannot tell a new job from a restored one.
"""

from collections.abc import Iterator

from umbel.common.contracts.gain_baselines import needs_trials
from umbel.common.contracts.gpu_resources import is_device
from umbel.manifest import strategies
from umbel.manifest.checks.privacy_conflicts import MEMBER
from umbel.manifest.errors import Fault
from umbel.manifest.fields import quantity
from umbel.manifest.fields.job import Spec


def refusals(spec: Spec) -> Iterator[Fault]:
    for check in (_plateau, _evaluations, _only_copy, _selection, _trials, _accountant):
        yield from check(spec)


def survival_grids(spec: Spec) -> Iterator[Fault]:
    """A grid that is coarser than the times keeps censored rows at risk for too long. Umbel cannot choose the finest
    grid itself, because the silos have to approve what the hub then sees."""
    for number, step in enumerate(spec.analysis.steps if spec.analysis else ()):
        if step.survival and step.survival.resolution is None:
            fault = "is missing, and a grid that is coarser than the times would overestimate survival"
            remedy = f"set it to the unit in which {step.survival.time} is recorded, such as 1 for whole days"
            yield Fault(f"spec.analysis.steps[{number}].survival.resolution", fault, remedy)


def fractions_of_devices(spec: Spec) -> Iterator[Fault]:
    """Kubernetes refuses such a pod, and the other backends would round the amount down."""
    parts = {f"silos[{number}]": silo.resources for number, silo in enumerate(spec.silos)}
    parts["server"] = spec.server.resources
    if spec.silo_selector and spec.silo_selector.resources:
        parts["siloSelector"] = spec.silo_selector.resources
    for part, resources in parts.items():
        for group, amounts in (("requests", resources.requests), ("limits", resources.limits)):
            for name, amount in amounts.items():
                if is_device(name) and not _is_whole(amount):
                    remedy = "request whole devices, or a resource by which the site offers a GPU's slices"
                    yield Fault(f"spec.{part}.resources.{group}", f"cannot have {amount} of {name}", remedy)


def _is_whole(amount: str) -> bool:
    try:
        return quantity.parse(amount).is_integer()
    except ValueError:  # an extreme exponent, which the API server lets through
        return False


def _plateau(spec: Spec) -> Iterator[Fault]:
    stop = spec.rounds.stop_when
    if stop.plateau is not None and any(metric.name == stop.metric and not metric.direction for metric in spec.metrics):
        fault = f"nothing says which values of {stop.metric} are better"
        remedy = "add better: Higher, or better: Lower, to its entry in spec.metrics"
        yield Fault("spec.rounds.stopWhen.plateau", fault, remedy)


def _evaluations(spec: Spec) -> Iterator[Fault]:
    for field, setting in (
        ("spec.model.keep", spec.model.keep),
        ("spec.rounds.stopWhen", spec.rounds.stop_when.metric),
    ):
        if setting is not None and not spec.evaluation.every_rounds:
            fault = "needs evaluations, but spec.evaluation.everyRounds is 0"
            yield Fault(field, fault, "set spec.evaluation.everyRounds to 1 or more")


def _only_copy(spec: Spec) -> Iterator[Fault]:
    """A job that only evaluates has no model of its own to lose."""
    if not (spec.model.retain or spec.model.output.uri or spec.only_evaluates):
        fault = "is false, so deleting the job would delete the only copy of its result"
        yield Fault("spec.model.retain", fault, "remove it, or set spec.model.output.uri")


def _selection(spec: Spec) -> Iterator[Fault]:
    """Checks that a member's size does not count both in its chance to be selected and in its weight."""
    rounds = spec.rounds
    if rounds.selection != "ByExamples" or rounds.updates in (None, len(spec.quorum_silos)):
        return
    field = "spec.rounds.selection"
    profile = strategies.STRATEGIES.get(spec.strategy.name)
    default = "Uniform" if MEMBER.holds(spec) else profile and profile.default("strategy.weighting")
    if spec.strategy.weights:
        yield Fault(field, "ByExamples lets large silos count more than spec.strategy.weights says", "use Uniform")
    elif (spec.strategy.weighting or default) == "Examples":
        fault = "ByExamples counts a silo's size twice, because updates are weighted by examples too"
        yield Fault(field, fault, "set spec.strategy.weighting: Uniform")


def _accountant(spec: Spec) -> Iterator[Fault]:
    noise = spec.privacy.differential_privacy
    if noise is not None and noise.accounting == "PLD" and not noise.is_tight:
        fault = "PLD needs DP-SGD, an epsilon of at most 100 and a delta of at least 1e-8"
        yield Fault("spec.privacy.differentialPrivacy.accounting", fault, "remove it")


def _trials(spec: Spec) -> Iterator[Fault]:
    if spec.is_uncapped and needs_trials(spec.results.compare_with):
        fault = "is missing, and spec.results.compareWith needs it to match the silos' trials to the job"
        yield Fault("spec.rounds.total", fault, "set it to the number of rounds of the script's loop")
