"""The table of settings with which spec.results.compareWith gives no result. The CRD's rules come from it too."""

from collections.abc import Iterator

from umbel.common.contracts.gain_baselines import ALONE, BEST_ALONE, INITIAL, MIN_NAMED_SILOS, MIN_SILOS
from umbel.manifest.checks.compatibility import TEST_SILOS, Setting
from umbel.manifest.checks.privacy_conflicts import NOISE, Exclusion
from umbel.manifest.checks.programs import PROGRAM
from umbel.manifest.errors import Fault
from umbel.manifest.fields.job import Spec

FIELD = "results.compareWith"


def _has_too_few_silos(spec: Spec) -> bool:
    needed = MIN_NAMED_SILOS if spec.results.by_silo else MIN_SILOS
    return bool(spec.silos) and len(spec.silos) - len(spec.test_silos) < needed


def _baseline(name: str) -> Setting:
    cel = f"has(self.{FIELD}) && '{name}' in self.{FIELD}"
    return Setting(f"{FIELD}: {name}", lambda spec: name in (spec.results.compare_with or ()), cel)


_ASKED = Setting(FIELD, lambda spec: bool(spec.results.compare_with), f"has(self.{FIELD})")
_ALONE = _baseline(ALONE)
_INITIAL = _baseline(INITIAL)
_FEW = Setting(
    "this number of training silos",
    _has_too_few_silos,
    f"size(self.silos) > 0 && size(self.silos) - {TEST_SILOS}"
    f" < (self.results.bySilo ? {MIN_NAMED_SILOS} : {MIN_SILOS})",
)
_POOL = Setting("a pool", lambda spec: spec.pool is not None, "has(self.pool)")
_CONTINUED = Setting("continuing a job", lambda spec: spec.continue_from is not None, "has(self.continueFrom)")
_NO_ROUNDS = Setting("0", lambda spec: not spec.rounds.total, "has(self.rounds.total) && self.rounds.total == 0")
_NEVER = Setting("0", lambda spec: not spec.evaluation.every_rounds, "self.evaluation.everyRounds == 0")
_NOT_EVALUATED = Setting(
    "false", lambda spec: not spec.evaluation.initial, "!(has(self.evaluation.initial) && self.evaluation.initial)"
)
_STOPS = Setting(
    "an early stop",
    lambda spec: spec.rounds.stop_when.metric is not None,
    "has(self.rounds.stopWhen) && has(self.rounds.stopWhen.metric)",
)
_ONE = "remove one of them"

EXCLUSIONS = (
    Exclusion(_ASKED, PROGRAM, FIELD, "which compares trained models", "remove it"),
    Exclusion(_ASKED, _POOL, "pool", "which compares within each silo", "list the silos in spec.silos"),
    Exclusion(_ASKED, NOISE, "privacy.differentialPrivacy", "whose values are outside the budget", _ONE),
    Exclusion(_ASKED, _CONTINUED, "continueFrom", "whose baselines begin at the initial model", _ONE),
    Exclusion(_ASKED, _NO_ROUNDS, "rounds.total", "which needs a trained model", "use 1 or more"),
    Exclusion(_ASKED, _NEVER, "evaluation.everyRounds", "which needs the last model's metrics", "use 1 or more"),
    Exclusion(
        _ASKED,
        _FEW,
        "silos",
        "from whose result a silo could work out the others' values",
        f"list at least {MIN_SILOS}, or at least {MIN_NAMED_SILOS} with spec.results.bySilo",
    ),
    Exclusion(
        _ALONE,
        _STOPS,
        "rounds.stopWhen",
        "whose trials train for all rounds and may overfit",
        f"compare with {BEST_ALONE} instead, or remove it and set the number of rounds in rounds.total",
    ),
    Exclusion(
        _INITIAL,
        _NOT_EVALUATED,
        "evaluation.initial",
        "which needs that evaluation",
        f"set it to true, or leave {INITIAL} out, as a script with `rounds` has to",
    ),
)


def refusals(spec: Spec) -> Iterator[Fault]:
    if _ASKED.holds(spec):
        yield from (it.refusal() for it in EXCLUSIONS if it.protection.holds(spec) and it.setting.holds(spec))
