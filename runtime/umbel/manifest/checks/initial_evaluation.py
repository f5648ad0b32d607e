"""The table of settings with which spec.evaluation.initial would yield nothing. The CRD's rules come from it too."""

from collections.abc import Iterator

from umbel.manifest.checks.compatibility import Setting
from umbel.manifest.checks.privacy_conflicts import NOISE, Exclusion
from umbel.manifest.checks.programs import LEAVE_OUT, NO_ROUNDS, PROGRAM
from umbel.manifest.errors import Fault
from umbel.manifest.fields.job import Spec

FIELD = "evaluation.initial"
_ASKED = Setting("true", lambda spec: bool(spec.evaluation.initial), f"has(self.{FIELD}) && self.{FIELD}")
_NEVER = Setting(
    "evaluation.everyRounds: 0", lambda spec: not spec.evaluation.every_rounds, "self.evaluation.everyRounds == 0"
)
_NO_RANGE = Setting(
    NOISE.title,
    lambda spec: NOISE.holds(spec) and all(None in (metric.min, metric.max) for metric in spec.metrics),
    f"{NOISE.cel} && !self.metrics.exists(m, has(m.min) && has(m.max))",
)

EXCLUSIONS = (
    Exclusion(PROGRAM, _ASKED, FIELD, NO_ROUNDS, LEAVE_OUT),
    Exclusion(_NEVER, _ASKED, FIELD, "which evaluates no model", "remove one of them"),
    Exclusion(_NO_RANGE, _ASKED, FIELD, "unless a metric has min and max", f"set both, or {LEAVE_OUT}"),
)


def refusals(spec: Spec) -> Iterator[Fault]:
    if _ASKED.holds(spec):
        yield from (exclusion.refusal() for exclusion in EXCLUSIONS if exclusion.protection.holds(spec))
