"""Finds the results of earlier steps that a step uses, and checks that they will exist when it runs."""

from collections.abc import Iterator

from umbel.manifest.errors import Fault, nearest, path_of, shown
from umbel.manifest.expressions import EarlierResult, columns_in, parse_expression, results_in
from umbel.manifest.fields.analysis import Analysis, Describe, Glm, Survival, Trees
from umbel.manifest.formula import parse_formula


def columns_used(analysis: Analysis, index: int) -> list[str]:
    """Returns the columns that a valid step names, also by default or in its filter."""
    step = analysis.steps[index].settings
    names: list[str | None] = [*columns_in(parse_expression(step.where))] if step.where else []
    match step:
        case Describe():
            crossed = (name for table in step.crosstabs for name in (table.rows, table.columns))
            names += [*analysis.described(step), step.by, step.weights, *crossed]
        case Glm():
            response = parse_formula(step.formula).response
            names += [response.column if response else None, *step.predictors, step.weights]
        case Survival():
            factors = parse_formula(step.formula).factors if step.formula else ()
            names += [step.time, step.event, step.by, step.weights, *(factor.column for factor in factors)]
        case Trees():
            names += [step.target, *analysis.features(step)]
    return list(dict.fromkeys(filter(None, names)))


def results_used(analysis: Analysis, index: int) -> list[EarlierResult]:
    """Returns the results from which the columns of a valid step are computed."""
    return sorted({result for name in columns_used(analysis, index) for result in analysis.results(name)})


def all_results(analysis: Analysis) -> list[EarlierResult]:
    """Returns the results that the columns of a valid analysis use, in the order of their steps."""
    results = {result for column in analysis.columns.values() for result in column.results}
    return sorted(results, key=lambda result: (analysis.named_steps[result.step], result))


def faults(analysis: Analysis) -> Iterator[Fault]:
    """Yields the faults in the use of results. The analysis has no other faults."""
    for name, column in analysis.columns.items():
        for result in column.results:
            words = _unavailable(analysis, result)
            if words:
                yield Fault(path_of(("spec", "analysis", "columns", name, "compute")), *words)
    for index, step in enumerate(analysis.steps):
        path = f"spec.analysis.steps[{index}].{step.kind}"
        own = step.settings
        if isinstance(own, Describe | Glm) and own.name and analysis.named_steps[own.name] != index:
            yield Fault(
                f"{path}.name", f"{shown(own.name)} is the name of two steps", "use a unique name for each step"
            )
        for result in results_in(parse_expression(own.where)) if own.where else ():
            yield Fault(f"{path}.where", f"uses {result}", "compute a column from it, and filter by that column")
        for result in results_used(analysis, index):
            if analysis.named_steps.get(result.step, -1) >= index:
                fault = f"uses a column that needs {result}, which is not known yet"
                yield Fault(path, fault, f"use that column only after the step {shown(result.step)}")


def _unavailable(analysis: Analysis, result: EarlierResult) -> tuple[str, str] | None:
    """Returns a fault and its remedy if no step gives this result."""
    named = analysis.named_steps
    name = shown(result.step)
    if result.step not in named:
        return f"no step has the name {name}", nearest(
            result.step, list(named)
        ) if named else "set that `name` on a step"
    step = analysis.steps[named[result.step]]
    if result.function == "predict":
        return None if step.glm else (f"the step {name} is not a model", "pass predict the name of a glm step")
    if not step.describe:
        return f"the step {name} describes no columns", f"pass {result.function} the name of a describe step"
    if result.column not in analysis.described(step.describe):
        return f"the step {name} does not describe {shown(result.column)}", "add it to that step's `columns`"
    if analysis.columns[result.column].categories:
        return f"{shown(result.column)} has levels", f"pass {result.function} a column of numbers"
    return None
