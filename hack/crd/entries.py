"""The CEL rules on the entries of lists: duplicates, and the steps of an analysis.

A rule's `fieldPath` cannot have an index, so each message begins with the entry's path. Kubernetes 1.30 has no loop
with an index, so the rules go through a list of numbers.

The rules only check new jobs. A release has stored analyses that they refuse, and the status of these must stay
writable.
"""

from collections.abc import Iterator

from umbel.manifest.checks import analysis, consistency
from umbel.manifest.fields.analysis import MAX_CROSSTABS, MAX_STEPS, Step

Rule = dict[str, str | bool]

# Comparing all pairs of a longer list would exceed the API server's cost limit. Beyond these entries, a duplicate is
# refused by the list's type, and in a step by the operator.
COMPARED, COMPARED_IN_STEP = 64, 16
# The lists whose entries must differ, with the field by which entries are compared.
UNIQUE = {
    "spec.silos": ".name",
    "spec.metrics": ".name",
    "spec.data.features": "",
    "spec.prepare.vocabulary.candidates": "",
    "spec.data.classes": "",
    "spec.model.localParameters": "",
    "spec.server.checkpoint.accessModes": "",
    "spec.server.imagePullSecrets": ".name",
    "spec.server.transports": "",
}
# The fields of a step that name one column, and those that list several.
COLUMN = (
    "describe.by",
    "glm.weights",
    "survival.time",
    "survival.event",
    "survival.by",
    "survival.weights",
    "trees.target",
)
COLUMNS = ("describe.columns", "trees.features")
STEP = "self.steps[n]"


def rules() -> Iterator[tuple[str, Rule]]:
    """Yields each rule with the path of the field that has it."""
    for path, key in UNIQUE.items():
        yield path, _unique(path, key)
    for rule in (_one_kind(), *_declared(), *_listed_once(), *_features()):
        yield "spec.analysis", rule


def _rule(loop: str, over: str, invalid: str, message: str, *arguments: str) -> Rule:
    """Refuses a new job if ``invalid`` holds for a value of the variable ``loop``, and names the first such value."""
    return {
        "rule": f"oldSelf.hasValue() || !{over}.exists({loop}, {invalid})",
        "optionalOldSelf": True,
        "messageExpression": f"{over}.map({loop}, {invalid}, {message!r}.format([{', '.join(arguments)}]))[0]",
    }


def _numbers(count: int) -> str:
    return str(list(range(count)))


def _unique(path: str, key: str) -> Rule:
    numbers, same = _numbers(COMPARED), f"j < i && self[j]{key} == self[i]{key}"
    invalid = f"i < size(self) && {numbers}.exists(j, {same})"
    message = str(consistency.repeated(path, "%s", "%d", "%d"))
    return _rule("i", numbers, invalid, message, "i", f"self[i]{key}", f"{numbers}.filter(j, {same})[0]")


def _of_step(field: str, invalid: str, words: tuple[str, str], *arguments: str) -> Rule:
    """``field``: below the step, or empty for the step itself."""
    given = f"has({STEP}.{field.partition('.')[0]}) && " if field else ""
    message = f"spec.analysis.steps[%d].{field}".rstrip(".") + f": {'; '.join(words)}"
    return _rule("n", _numbers(MAX_STEPS), f"n < size(self.steps) && {given}{invalid}", message, "n", *arguments)


def _one_kind() -> Rule:
    count = " + ".join(f"(has({STEP}.{kind}) ? 1 : 0)" for kind in Step.model_fields)
    joined = " + ".join(f"(has({STEP}.{kind}) ? ' and {kind}' : '')" for kind in Step.model_fields)
    given = f"{count} == 0 ? {analysis.NO_KIND!r} : ({joined}).substring({len(' and ')})"
    return _of_step("", f"{count} != 1", analysis.ONE_KIND, given)


def _declared() -> Iterator[Rule]:
    words = analysis.UNDECLARED
    for field in COLUMN:
        name = f"{STEP}.{field}"
        yield _of_step(field, f"has({name}) && !({name} in self.columns)", words, name)
    for field in COLUMNS:
        test = "(name, !(name in self.columns))"
        yield _of_step(field, f"{STEP}.{field}.exists{test}", words, f"{STEP}.{field}.filter{test}[0]")
    tables = f"{STEP}.describe.crosstabs"
    for side in ("rows", "columns"):
        test = f"(it, !(it.{side} in self.columns))"
        number = f"{_numbers(MAX_CROSSTABS)}.filter(i, i < size({tables}) && !({tables}[i].{side} in self.columns))[0]"
        name = f"{tables}.filter{test}[0].{side}"
        yield _of_step(f"describe.crosstabs[%d].{side}", f"{tables}.exists{test}", words, number, name)


def _listed_once() -> Iterator[Rule]:
    numbers = _numbers(COMPARED_IN_STEP)
    for field in COLUMNS:
        names = f"{STEP}.{field}"
        test = f"(i, i < size({names}) && {numbers}.exists(j, j < i && {names}[j] == {names}[i]))"
        name = f"{names}[{numbers}.filter{test}[0]]"
        yield _of_step(field, f"{numbers}.exists{test}", analysis.LISTED_TWICE, name)


def _features() -> Iterator[Rule]:
    target, features = f"{STEP}.trees.target", f"{STEP}.trees.features"
    yield _of_step("trees.features", f"{target} in {features}", analysis.TARGET_AS_FEATURE, target)
    source = "(has(self.columns[{0}].from) ? self.columns[{0}].from : {0})".format
    alone = f"{target} in self.columns && self.columns.all(name, {source('name')} == {source(target)})"
    yield _of_step("trees.features", f"size({features}) == 0 && {alone}", analysis.NO_FEATURES)
