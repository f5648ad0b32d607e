"""The table of settings that are incompatible with an analysis or a program. The CRD's rules come from it too.

A default is never refused, because a stored job cannot tell it from a value that was left out.
"""

from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Any

from pydantic.alias_generators import to_snake

from umbel.manifest.checks import analysis as analysis_checks
from umbel.manifest.checks.compatibility import POOL, PRIVATE_PARAMETERS, Setting, equals
from umbel.manifest.checks.privacy_conflicts import NOISE, Exclusion
from umbel.manifest.errors import Fault
from umbel.manifest.fields.analysis import Analysis
from umbel.manifest.fields.job import Spec
from umbel.manifest.fields.rounds import EVALUATION_SECONDS, LOSS, Evaluation, Privacy, Rounds

PROGRAM = Setting(
    "analysis or spec.app.program",
    lambda spec: spec.app.program is not None and spec.prepare is None,
    "(has(self.analysis) || has(self.app.program)) && !has(self.prepare)",
)
EVERY_SILO = "whose sums need every silo"
EXACT = "whose sums are exact"
NO_ROUNDS = "which has no rounds of training"
LEAVE_OUT = "remove it"
LIST = "list the silos in spec.silos"


def _given(path: str) -> Setting:
    read = attrgetter(".".join(map(to_snake, path.split("."))))
    return Setting(path, lambda spec: read(spec) is not None, f"has(self.{path})")


def _not(path: str, usual: str | int) -> Setting:
    read = attrgetter(".".join(map(to_snake, path.split("."))))
    cel = f"has(self.{path}) && self.{path} != {usual!r}"
    return Setting("this value", lambda spec: read(spec) not in (None, usual), cel)


def _too_few(field: str) -> Exclusion:
    def holds(spec: Spec) -> bool:
        return (getattr(spec.rounds, field) or len(spec.silos)) < len(spec.silos)

    cel = f"has(self.rounds.{field}) && self.rounds.{field} < size(self.silos)"
    some = Setting("a number below that of the silos", holds, cel)
    return Exclusion(PROGRAM, some, f"rounds.{field}", EVERY_SILO, LEAVE_OUT)


_OF_TRAINING = {
    "strategy.name": _not("strategy.name", "FedAvg"),
    "strategy.weighting": _not("strategy.weighting", "Examples"),
    "strategy.weights": _given("strategy.weights"),
    "strategy.parameters": Setting(
        "a parameter",
        lambda spec: any(value != 1 for value in spec.strategy.parameters.values()),
        "self.strategy.parameters.exists(key, self.strategy.parameters[key] != 1.0)",
    ),
    "rounds.total": _not("rounds.total", Rounds().total),
    "rounds.mode": equals("rounds.mode", "Buffered"),
    "rounds.partialUpdates": _not("rounds.partialUpdates", "Rescale"),
    "rounds.selection": _not("rounds.selection", "Uniform"),
    "rounds.overSelection": _given("rounds.overSelection"),
    "rounds.stopWhen.metric": _given("rounds.stopWhen.metric"),
    "evaluation.everyRounds": _not("evaluation.everyRounds", Evaluation().every_rounds),
    "evaluation.timeoutSeconds": _not("evaluation.timeoutSeconds", EVALUATION_SECONDS),
    "metrics": Setting(
        "a metric",
        lambda spec: any(metric.name != LOSS for metric in spec.metrics),
        f"self.metrics.exists(m, m.name != '{LOSS}')",
    ),
    "model.initial.from": Setting(
        "an initial model",
        lambda spec: spec.model.initial.from_ == "Checkpoint",
        "self.model.initial.from == 'Checkpoint'",
    ),
    "model.localParameters": PRIVATE_PARAMETERS,
    "data": _given("data"),
    "model.keep": _given("model.keep"),
    "continueFrom": _given("continueFrom"),
    "server.spool": _given("server.spool"),
    "tracking": _given("tracking"),
}

EXCLUSIONS = (
    Exclusion(PROGRAM, POOL, "pool", EVERY_SILO, LIST),
    Exclusion(PROGRAM, _given("siloSelector"), "siloSelector", EVERY_SILO, LIST),
    _too_few("quorum"),
    _too_few("updates"),
    Exclusion(PROGRAM, _not("compression.updates", "None"), "compression.updates", EXACT, LEAVE_OUT),
    Exclusion(PROGRAM, _not("compression.model", "None"), "compression.model", EXACT, LEAVE_OUT),
    Exclusion(PROGRAM, NOISE, "privacy.differentialPrivacy", "whose sums get no noise", LEAVE_OUT),
    *(Exclusion(PROGRAM, setting, field, NO_ROUNDS, LEAVE_OUT) for field, setting in _OF_TRAINING.items()),
)


def refusals(spec: Spec) -> Iterator[Fault]:
    """Yields the faults of a job with a program."""
    if PROGRAM.holds(spec):
        yield from (exclusion.refusal() for exclusion in EXCLUSIONS if exclusion.setting.holds(spec))
    if spec.analysis is not None:
        yield from analysis_checks.faults(spec.analysis)
        yield from _thresholds(spec.analysis, spec.privacy)


def _thresholds(analysis: Analysis, privacy: Privacy) -> Iterator[Fault]:
    if analysis.rules_apply_to == "Sum":
        if not privacy.secure_aggregation:
            fault = "Sum needs secure aggregation, or the hub would see a small silo's own values"
            yield Fault("spec.analysis.rulesApplyTo", fault, "set spec.privacy.secureAggregation: Everyone")
    elif (analysis.min_silo_rows or privacy.min_examples) < privacy.min_examples:
        fault = "is less than spec.privacy.minExamples, which each silo applies to its own rows"
        yield Fault("spec.analysis.minSiloRows", fault, "raise it, or set spec.analysis.rulesApplyTo: Sum")


def runs_program(spec: Mapping[str, Any]) -> bool:
    """`PROGRAM` for a spec as the API server stores it."""
    return ("analysis" in spec or "program" in (spec.get("app") or {})) and "prepare" not in spec
