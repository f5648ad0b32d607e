"""The rules that keep a field fixed whose default the CRD of 0.10 has stored in every job.

Applying the same manifest again may remove such a value: kubectl replaces an analysis's list of steps as a whole, and a
switch to server-side apply drops what the manifest lacks. That is no change in a job of that release, because
`umbel.manifest.migration` writes the value back. In a new job, an absent field has another meaning. Only the status
tells the two apart, so these rules are at the root.
"""

from umbel.manifest.fields.analysis import MAX_STEPS, Analysis, Glm
from umbel.manifest.fields.scalars import Part
from umbel.manifest.migration import DEFAULTS_OF_0_10

FIELDS = ("spec.preflight", "spec.seed", "spec.analysis")
IS_NEW = f"oldSelf.?status.?defaults.orValue('{DEFAULTS_OF_0_10}') != '{DEFAULTS_OF_0_10}'"


def rules() -> dict[str, str]:
    """Returns the rule for each of `FIELDS`."""
    return {
        "spec.preflight": f"{_same('spec.preflight')} || !({IS_NEW}) && {_both_false('spec', 'preflight')}",
        "spec.seed": f"{_same('spec.seed')} || !({IS_NEW}) && {_both_zero('spec', 'seed')}",
        "spec.analysis": f"{_same('spec.analysis')} || !({IS_NEW}) && {_same_analysis_but_robust()}",
    }


def _same_analysis_but_robust() -> str:
    """CEL cannot leave a field out of a comparison, nor walk two lists together."""
    step = "spec.analysis.steps[i]"
    glm = f"{step}.glm"
    robust = f"({_same(f'{glm}.robust')} || {_both_false(glm, 'robust')})"
    of_glm = " && ".join([_both_have(glm), *(_same(f"{glm}.{name}") for name in _names(Glm, but="robust")), robust])
    count = "size(self.spec.analysis.steps)"
    return " && ".join(
        [
            _both_have("spec.analysis"),
            *(_same(f"spec.analysis.{name}") for name in _names(Analysis, but="steps")),
            f"{count} == size(oldSelf.spec.analysis.steps)",
            f"{list(range(MAX_STEPS))}.all(i, i >= {count} || self.{step} == oldSelf.{step} || {of_glm})",
        ]
    )


def _same(path: str) -> str:
    return f"(has(self.{path}) ? has(oldSelf.{path}) && self.{path} == oldSelf.{path} : !has(oldSelf.{path}))"


def _both_have(path: str) -> str:
    return f"has(self.{path}) && has(oldSelf.{path})"


def _both_false(path: str, name: str) -> str:
    return f"!self.{path}.?{name}.orValue(false) && !oldSelf.{path}.?{name}.orValue(false)"


def _both_zero(path: str, name: str) -> str:
    return f"self.{path}.?{name}.orValue(0) == 0 && oldSelf.{path}.?{name}.orValue(0) == 0"


def _names(part: type[Part], but: str) -> list[str]:
    return [str(field.alias) for field in part.model_fields.values() if field.alias != but]
