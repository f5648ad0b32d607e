"""Checks that the fields of a manifest fit together.

The CustomResourceDefinition has the same rules in CEL (hack/crd). tests/api/combinations.py needs a manifest for
each of them.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise

from umbel.common.contracts.subgroup_levels import MAX_LEVELS, MISSING
from umbel.manifest import strategies
from umbel.manifest.checks import (
    baselines,
    compatibility,
    initial_evaluation,
    preparation,
    printed_names,
    privacy_conflicts,
    programs,
    roles,
    scripts,
    wrong_results,
)
from umbel.manifest.errors import Fault, shown
from umbel.manifest.fields import config
from umbel.manifest.fields.job import FederatedJob, Spec
from umbel.manifest.fields.rounds import LOSS, MAX_METRICS, Metric
from umbel.manifest.migration import has_rules_of

UNLISTED = Metric(name=LOSS)
SILOS = "the number of spec.silos"
POOL_COHORT = 100  # the least minCohort for devices, of which each has little data
TOO_FEW_UPDATES = ("%s needs %d updates in each round with these, more than %s (%d)", "lower them, or raise it")
PASSWORD = re.compile(r"://[^/@]*:[^/@]+@")


def check(job: FederatedJob, *, simulated: bool = False) -> list[Fault]:
    """Returns every fault of a manifest whose fields are valid by themselves."""
    spec = job.spec
    checks: list[Callable[[Spec], Iterable[Fault]]] = list(CHECKS)
    for release, introduced in CHECKS_SINCE.items():
        if has_rules_of(job, release):
            checks += introduced
    if has_rules_of(job, "0.11") and not simulated:
        checks.append(_sparse_updates)
    return [*(fault for faults in checks for fault in faults(spec)), *_strategy(spec, simulated=simulated)]


def released(spec: Spec) -> dict[str, Metric]:
    """Returns every metric that may be released, by name. `loss` is always among them."""
    return {LOSS: UNLISTED} | {metric.name: metric for metric in spec.metrics}


def _participants(spec: Spec) -> Iterator[Fault]:
    if spec.silos and spec.silo_selector:
        yield Fault("spec.siloSelector", "cannot be combined with spec.silos", "remove one of them")
    if spec.pool and (spec.silos or spec.silo_selector):
        other = "spec.silos" if spec.silos else "spec.siloSelector"
        yield Fault("spec.pool", f"cannot be combined with {other}", "remove one of them")
    if not spec.silos and not spec.silo_selector and not spec.pool:
        yield Fault("spec.silos", "is missing, and so is spec.siloSelector", "list the silos, or select them")
    yield from _twice("spec.silos", (silo.name for silo in spec.silos))
    if spec.silo_selector and spec.rounds.quorum is None:
        fault = "is missing; with spec.siloSelector the number of silos is not known in advance"
        yield Fault("spec.rounds.quorum", fault, "set it")


def _pool(spec: Spec) -> Iterator[Fault]:
    if spec.pool is None:
        return
    cohort = spec.privacy.min_cohort
    updates = spec.rounds.updates
    waiting = spec.pool.waiting
    if 3 <= cohort < POOL_COHORT and not spec.privacy.allow_small_cohort:
        remedy = f"use at least {POOL_COHORT}, or set spec.privacy.allowSmallCohort: true"
        yield Fault("spec.privacy.minCohort", f"{cohort} is less than {POOL_COHORT}, which spec.pool needs", remedy)
    if updates is None:
        fault = "is missing; with spec.pool the number of devices is not known"
        yield Fault("spec.rounds.updates", fault, "set it")
    elif updates > waiting:
        fault = f"{waiting} is less than spec.rounds.updates ({updates})"
        yield Fault("spec.pool.waiting", fault, f"use at least {updates}")


def _weights(spec: Spec) -> Iterator[Fault]:
    """Checks the silos' weights. A name that is not in spec.silos is allowed: that silo may have left the running job,
    or may join it later."""
    weights = spec.strategy.weights
    field = "spec.strategy.weights"
    if weights is None:
        return
    if spec.strategy.weighting == "Uniform":
        yield Fault(field, "cannot be combined with spec.strategy.weighting: Uniform", "remove one of them")
    if spec.silo_selector or spec.pool:
        yield Fault(field, "needs the names of all members", "list the silos in spec.silos, or remove it")
    missing = [silo.name for silo in spec.silos if silo.name not in weights and silo.role != "Evaluate"]
    if missing:
        yield Fault(field, f"has no weight for silo {missing[0]}", "set a weight for every silo in spec.silos")


def _settings(spec: Spec) -> Iterator[Fault]:
    """Checks the size of all settings together, and names the place where the sum passes the limit.

    Manifests of the first release have scalars in spec.app.config and no other settings. They may be larger, since only
    the bounds of each scalar held then."""
    own = {f"spec.silos[{number}].config": silo.config for number, silo in enumerate(spec.silos) if silo.config}
    if not own and all(isinstance(value, config.SCALARS) for value in spec.app.config.values()):
        return
    size = 0
    for path, settings in {"spec.app.config": spec.app.config, **own}.items():
        size += config.size_of(settings)
        if size > config.MAX_BYTES:
            fault = f"with it the settings of the job have {size} bytes as JSON"
            yield Fault(path, fault, f"keep them to {config.MAX_BYTES} in total; put larger data in the image")
            return


def _data(spec: Spec) -> Iterator[Fault]:
    for kind, names in spec.data or ():
        yield from _twice(f"spec.data.{kind}", names)
    if spec.prepare and spec.prepare.vocabulary:
        yield from _twice("spec.prepare.vocabulary.candidates", spec.prepare.vocabulary.candidates)


def _cohort(spec: Spec) -> Iterator[Fault]:
    """Checks minCohort ≤ quorum ≤ updates ≤ silos. Absent fields are skipped, because their defaults always fit."""
    is_pair = len(spec.silos) == 2
    if spec.privacy.min_cohort < (2 if is_pair else 3) and not spec.privacy.allow_small_cohort:
        fault = f"{spec.privacy.min_cohort} is less than 3"
        yield Fault("spec.privacy.minCohort", fault, "use at least 3, or set spec.privacy.allowSmallCohort: true")
    chain = [
        ("spec.privacy.minCohort", spec.least_cohort),
        ("spec.rounds.quorum", spec.rounds.quorum),
        ("spec.rounds.updates", spec.rounds.updates),
        (SILOS, len(spec.quorum_silos) or None),
    ]
    there = [(name, value) for name, value in chain if value is not None]
    for (name, value), (above, limit) in pairwise(there):
        if value > limit:
            more = "list more silos" if above == SILOS else f"raise {above}"
            if above == SILOS and limit < len(spec.silos):
                above += " that train"
            remedy = f"use at most {limit}, or {more}"
            if name == "spec.privacy.minCohort" and limit < 3:
                remedy = f"{more}, or use {limit} with spec.privacy.allowSmallCohort: true"
                if is_pair and above == SILOS:
                    remedy = f"{more}, or use 2, with which each silo can compute the update of the other"
            yield Fault(name, f"{value} is more than {above} ({limit})", remedy)


def _clocks(spec: Spec) -> Iterator[Fault]:
    rounds = spec.rounds
    if rounds.grace_seconds is not None and rounds.grace_seconds > rounds.timeout_seconds:
        fault = f"{shown(rounds.grace_seconds)} is more than spec.rounds.timeoutSeconds ({rounds.timeout_seconds})"
        yield Fault("spec.rounds.graceSeconds", fault, f"use at most {rounds.timeout_seconds}")


def _strategy(spec: Spec, *, simulated: bool) -> Iterator[Fault]:
    name = spec.strategy.name
    yield from strategies.check_name(name)
    yield from compatibility.refusals(spec, simulated=simulated)
    if name not in strategies.STRATEGIES:
        return
    wrong = list(strategies.check_parameters(name, spec.strategy.parameters))
    yield from wrong
    if not wrong and not simulated:  # a simulation has a cohort of its own
        yield from enough_updates(spec)


def enough_updates(spec: Spec) -> Iterator[Fault]:
    """Yields a fault if the manifest's rounds may be smaller than its strategy needs."""
    needed = strategies.updates_needed(spec.strategy.name, spec.strategy.parameters)
    rounds = spec.rounds
    most = (
        ("spec.rounds.quorum", rounds.quorum),
        ("spec.rounds.updates", rounds.updates),
        (SILOS, len(spec.quorum_silos) or None),
    )
    path, limit = next(((path, value) for path, value in most if value is not None), (SILOS, None))
    if limit is not None and limit < needed:
        fault, remedy = TOO_FEW_UPDATES
        yield Fault("spec.strategy.parameters", fault % (spec.strategy.name, needed, path, limit), remedy)


def _metrics(spec: Spec) -> Iterator[Fault]:
    yield from _twice("spec.metrics", (metric.name for metric in spec.metrics))
    others = sum(metric.name != LOSS for metric in spec.metrics)
    if others > MAX_METRICS:
        yield Fault("spec.metrics", f"has {others} entries besides loss", f"keep at most {MAX_METRICS}")
    for number, metric in enumerate(spec.metrics):
        if metric.min is not None and metric.max is not None and metric.min >= metric.max:
            fault = f"{shown(metric.min)} is not below max ({shown(metric.max)})"
            yield Fault(f"spec.metrics[{number}].min", fault, "use a min below the max")


def _noisy_means(spec: Spec, *, with_range: bool = True) -> Iterator[Fault]:
    """Differential privacy averages a metric over examples or members, even if it comes from `umbel.metrics`."""
    noise = spec.privacy.differential_privacy
    if noise is None:
        return
    counted, units = ((), "members") if noise.unit == "Member" else (privacy_conflicts.COUNTED, "single examples")
    for number, metric in enumerate(spec.metrics):
        has_range = metric.min is not None and metric.max is not None
        if has_range == with_range and not metric.is_mean and metric.name not in counted:
            fault = f"differential privacy can release {metric.name} only as a mean over {units}"
            yield Fault(f"spec.metrics[{number}]", fault, "remove it, or set mean: true if it is such a mean")


def _unreleasable_metrics(spec: Spec) -> Iterator[Fault]:
    """The same for metrics without a range. A private job's preflight does not evaluate, so nothing else would refuse
    a metric such as a mAP before round 1."""
    return _noisy_means(spec, with_range=False)


def _undeclared(path: str, name: str) -> Fault:
    """The remedy does not list the declared metrics, because the API server estimates that as too costly."""
    return Fault(path, f"{name!r} is not in spec.metrics", f"declare it in spec.metrics, or use {LOSS}")


def _stop_when(spec: Spec) -> Iterator[Fault]:
    path = "spec.rounds.stopWhen"
    stop = spec.rounds.stop_when
    ways = {"atLeast": stop.at_least, "atMost": stop.at_most, "plateau": stop.plateau}
    given = [name for name, value in ways.items() if value is not None]
    if stop.metric is None:
        if given:
            yield Fault(f"{path}.metric", f"is missing, but {given[0]} is set", "specify a metric, or remove it")
        return
    if len(given) != 1:
        fault = f"has {' and '.join(given) or 'none of atLeast, atMost, plateau'}"
        yield Fault(path, fault, "set exactly one of atLeast, atMost, plateau")
    metric = released(spec).get(stop.metric)
    if metric is None:
        yield _undeclared(f"{path}.metric", stop.metric)
        return
    for name, value in (("atLeast", stop.at_least), ("atMost", stop.at_most)):
        if value is None:
            continue
        if metric.min is not None and value < metric.min:
            fault = f"{shown(value)} is less than the min of {metric.name} ({shown(metric.min)})"
            yield Fault(f"{path}.{name}", fault, f"use at least {shown(metric.min)}, or lower that min in spec.metrics")
        if metric.max is not None and value > metric.max:
            fault = f"{shown(value)} is more than the max of {metric.name} ({shown(metric.max)})"
            yield Fault(f"{path}.{name}", fault, f"use at most {shown(metric.max)}, or raise that max in spec.metrics")


def _model(spec: Spec) -> Iterator[Fault]:
    initial = spec.model.initial
    if initial.from_ == "Checkpoint" and initial.uri is None:
        yield Fault(
            "spec.model.initial.uri", "is missing; `from` is Checkpoint", "specify the URI of a safetensors file"
        )
    if initial.from_ == "App" and initial.uri is not None:
        yield Fault("spec.model.initial.uri", "is set, but `from` is App", "remove it, or set from: Checkpoint")
    for path, uri in (("initial.uri", initial.uri), ("output.uri", spec.model.output.uri)):
        if uri and PASSWORD.search(uri):
            fault = "has a password in it, which everybody who can read the job would see"
            yield Fault(f"spec.model.{path}", fault, "put it in the Secret that spec.model.credentialsSecret names")
    if spec.model.keep is not None:
        yield from _keep(spec, spec.model.keep.metric)
    yield from _twice("spec.model.localParameters", spec.model.local_parameters)
    if "*" in spec.model.local_parameters:
        yield Fault("spec.model.localParameters", "'*' keeps every parameter in its silo", "leave some to be averaged")


def _keep(spec: Spec, name: str) -> Iterator[Fault]:
    path = "spec.model.keep.metric"
    metric = released(spec).get(name)
    if metric is None:
        yield _undeclared(path, name)
    elif not metric.direction:
        fault = f"nothing says which values of {name} are better"
        yield Fault(path, fault, "add better: Higher, or better: Lower, to its entry in spec.metrics")


def _server(spec: Spec) -> Iterator[Fault]:
    path = "spec.server.expose.gatewayRef"
    expose = spec.server.expose
    if expose.type == "Gateway" and expose.gateway_ref is None:
        yield Fault(path, "is missing; spec.server.expose.type is Gateway", "specify the Gateway")
    if expose.type != "Gateway" and expose.gateway_ref is not None:
        yield Fault(path, f"is set, but spec.server.expose.type is {expose.type}", "remove it, or set type: Gateway")
    if expose.type != "LoadBalancer" and expose.load_balancer_class is not None:
        fault = f"is set, but spec.server.expose.type is {expose.type}"
        yield Fault("spec.server.expose.loadBalancerClass", fault, "remove it, or set type: LoadBalancer")
    yield from _twice("spec.server.checkpoint.accessModes", spec.server.checkpoint.access_modes)
    yield from _twice("spec.server.imagePullSecrets", (secret.name for secret in spec.server.image_pull_secrets))
    yield from _twice("spec.server.transports", spec.server.transports)


def _tracking(spec: Spec) -> Iterator[Fault]:
    if spec.tracking is not None and not (spec.tracking.mlflow or spec.tracking.tensorboard):
        yield Fault("spec.tracking", "specifies no tracker", "set mlflow or tensorboard")


def repeated(path: str, name: str, number: int | str, first: int | str) -> Fault:
    """Returns the fault of an entry that a list has twice."""
    return Fault(f"{path}[{number}]", f"{name!r} is already {path}[{first}]", "keep one of them")


def _subgroups(spec: Spec) -> Iterator[Fault]:
    path = "spec.results.subgroups"
    subgroups = spec.results.subgroups or {}
    if subgroups and not spec.only_evaluates:
        yield Fault(path, "is only for an evaluation job", "set role: Evaluate on every silo, or remove it")
    elif subgroups and 1 < len(spec.silos) < spec.privacy.min_cohort:
        fault = f"needs a pooled result, but the job has {len(spec.silos)} silos, fewer than spec.privacy.minCohort"
        yield Fault(path, fault, "add silos, lower minCohort, or run a job with results.bySilo for each silo")
    if sum(map(len, subgroups.values())) > MAX_LEVELS:
        yield Fault(path, f"has more than {MAX_LEVELS} levels in total", "merge levels, or remove a variable")
    if any(MISSING in levels for levels in subgroups.values()):
        yield Fault(path, f"lists the level {MISSING}, which every variable has anyway", "remove it")
    if any(len(set(levels)) < len(levels) for levels in subgroups.values()):
        yield Fault(path, "lists a level twice", "list it once")


def _sparse_updates(spec: Spec) -> Iterator[Fault]:
    if spec.compression.updates == "TopK" and not spec.privacy.allow_individual_release:
        fault = "with TopK, silos send different values, so a change in the model can be one silo's own"
        yield Fault("spec.compression.updates", fault, "use Int8, or set spec.privacy.allowIndividualRelease: true")


def _twice(path: str, names: Iterable[str]) -> Iterator[Fault]:
    first: dict[str, int] = {}
    for number, name in enumerate(names):
        if name in first:
            yield repeated(path, name, number, first[name])
        first.setdefault(name, number)


CHECKS = (
    _participants,
    _pool,
    _weights,
    _settings,
    _data,
    _cohort,
    _clocks,
    _metrics,
    _subgroups,
    _stop_when,
    _model,
    _server,
    _tracking,
    privacy_conflicts.refusals,
    programs.refusals,
    preparation.refusals,
    scripts.refusals,
    roles.refusals,
    initial_evaluation.refusals,
    baselines.refusals,
)
# By release: the checks that refuse what the release before it accepted. A job that began earlier is exempt, so the CRD
# does not have them.
CHECKS_SINCE: dict[str, tuple[Callable[[Spec], Iterable[Fault]], ...]] = {
    "0.11": (wrong_results.refusals, printed_names.refusals, _noisy_means),
    "0.12": (_unreleasable_metrics, wrong_results.survival_grids, wrong_results.fractions_of_devices),
}
