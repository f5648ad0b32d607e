"""The table of settings that are incompatible with silos that only evaluate. The CRD's rules come from it too."""

from collections.abc import Iterator

from umbel.manifest.checks.compatibility import ONLY_EVALUATES, PRIVATE_PARAMETERS, TEST_SILOS, Setting
from umbel.manifest.checks.privacy_conflicts import MASKS, NOISE, Exclusion
from umbel.manifest.checks.programs import PROGRAM
from umbel.manifest.errors import Fault
from umbel.manifest.fields.job import Spec
from umbel.manifest.preparation import asks

SOME = Setting("silos[].role: Evaluate", lambda spec: bool(spec.test_silos), f"{TEST_SILOS} > 0")
ALL = Setting(
    "silos[].role: Evaluate in every silo",
    lambda spec: spec.only_evaluates,
    ONLY_EVALUATES,
)
_FEW = Setting(
    "false",
    lambda spec: not spec.results.by_silo and len(spec.test_silos) < spec.privacy.min_cohort,
    f"!self.results.bySilo && {TEST_SILOS} < self.privacy.minCohort",
)
_MASKED = Setting(
    "false with secure aggregation",
    lambda spec: not spec.results.by_silo and MASKS.holds(spec) and not spec.only_evaluates,
    f"!self.results.bySilo && {MASKS.cel} && !{ONLY_EVALUATES}",
)
_MASKED_BY_SILO = Setting(
    "secure aggregation with results.bySilo",
    lambda spec: spec.results.by_silo and MASKS.holds(spec),
    f"self.results.bySilo && {MASKS.cel}",
)
_ROUNDS = Setting(
    "a number above 0", lambda spec: spec.rounds.total > 0, "!has(self.rounds.total) || self.rounds.total > 0"
)
_NEVER = Setting("0", lambda spec: not spec.evaluation.every_rounds, "self.evaluation.everyRounds == 0")
_PREPARES = Setting(
    "a new preparation", asks, "has(self.prepare) && !(has(self.prepare.fromModel) && self.prepare.fromModel)"
)
_ASK = "set it to true, to which every silo has to consent"
_ONE = "remove one of them"

EXCLUSIONS = (
    Exclusion(SOME, PROGRAM, "silos", "which evaluates a trained model", "remove the roles"),
    Exclusion(SOME, NOISE, "privacy.differentialPrivacy", "whose metrics are outside the budget", _ONE),
    Exclusion(SOME, _NEVER, "evaluation.everyRounds", "which would have nothing to do", "use 1 or more"),
    Exclusion(SOME, PRIVATE_PARAMETERS, "model.localParameters", "which would evaluate them untrained", _ONE),
    Exclusion(SOME, _FEW, "results.bySilo", "as fewer such silos than minCohort have no pooled result", _ASK),
    Exclusion(SOME, _MASKED, "results.bySilo", "whose metrics are not masked", _ASK),
    Exclusion(ALL, _ROUNDS, "rounds.total", "as no silo trains", "use 0 to evaluate spec.model.initial"),
    Exclusion(ALL, _PREPARES, "prepare", "whose data must not shape the model", "use fromModel: true"),
    Exclusion(ALL, _MASKED_BY_SILO, "privacy.secureAggregation", "as nothing would be masked", _ONE),
)


def refusals(spec: Spec) -> Iterator[Fault]:
    if SOME.holds(spec):
        yield from (it.refusal() for it in EXCLUSIONS if it.protection.holds(spec) and it.setting.holds(spec))
