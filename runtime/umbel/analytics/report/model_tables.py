"""The tables of `glm` and `trees`, and those that a Cox model shares with `glm`."""

from collections.abc import Iterator

from umbel.analytics.report.digits import lower_bound, max_distance, place_of, trim_zeros, upper_bound, write_number
from umbel.analytics.report.effects import bound_exact_p, write_coefficient_and_error, write_effect
from umbel.analytics.report.model_terms import ModelTerms
from umbel.analytics.report.rounded_cells import Cell, RoundedCell
from umbel.analytics.report.wording import ABSENT, HIDDEN, Json, ReportTable, Wording, count, number
from umbel.analytics.rounding_bounds import is_rounded

MODELS = {"Gaussian": "Linear regression", "Binomial": "Logistic regression", "Poisson": "Poisson regression"}
RATIOS = {"Binomial": "odds ratio", "Poisson": "rate ratio"}
MAX_FEATURES = 20
HYPOTHESES = {"AllZero": "all coefficients are 0", "Linear": "the spline is linear"}
MEASURES = {"rSquared": "R²", "auc": "AUC", "concordance": "C-index", "aic": "AIC"}
SIGNIFICANT = 0.05


def _fit_notes(wording: Wording, model: Json) -> Iterator[str]:
    """Yields the notes on a model's fit, and on what is suppressed of it."""
    shown = [f"{MEASURES[key]} {cell}" for key, cell in _measures(wording, model).items()]
    if shown:
        yield f"{', '.join(shown)}."
    if "concordance" in model:
        yield "The C-index is Harrell's concordance within each silo: pairs across silos are not counted."
    if model.get("aucMaxError", 0) > 0.01 and not wording.is_rounded:
        yield f"The AUC is computed from groups of rows, and can be off by up to {model['aucMaxError']}."
    names = MEASURES | {"covariance": "the covariance matrix"}
    hidden = [name for key, name in names.items() if key in model and model[key] is None]
    if hidden:
        yield f"Suppressed to protect fewer than {wording.min_count} rows: {', '.join(hidden)}."


def _measures(wording: Wording, model: Json) -> dict[str, Cell]:
    """Returns the measures of fit that the model has, by their keys."""
    cells: dict[str, Cell] = {}
    for key, name in MEASURES.items():
        value = model.get(key)
        if value is None:
            continue
        if wording.is_rounded:
            place, slack = (0, 5) if key == "aic" else (-2, model.get(f"{key}MaxError", 0.005))
            max_error = max_distance(value, place, value - slack, value + slack)
            cells[key] = RoundedCell(write_number(value, place), max_error, f"the {name}")
        else:
            cells[key] = format(value, {"rSquared": ".3f", "auc": ".2f", "aic": ",.1f"}[key])
    return cells


def joint_tests(wording: Wording, model: Json) -> Iterator[ReportTable]:
    terms = ModelTerms(model)
    rows: list[list[Cell]] = [
        [
            terms.label(wording, test["term"]),
            HYPOTHESES[test["hypothesis"]],
            wording.statistic(test),
            str(test["degreesOfFreedom"]),
            p_of_test(wording, test),
        ]
        for test in model.get("jointTests", ())
    ]
    if wording.is_rounded:  # a term with a hidden coefficient has no test
        rows = [[HIDDEN if cell == ABSENT else cell for cell in row] for row in rows]
    if rows:
        head = ["", "null hypothesis", wording.chi_squared, "df", "p"]
        freedom = model.get("residualDegreesOfFreedom")
        notes = [f"p is that of the F test with {freedom:,} residual df."] if freedom else []
        yield ReportTable.from_cells("Joint Wald tests", head, rows, [*notes, *wording.signs(rows)])


def weighting(wording: Wording, model: Json) -> Iterator[str]:
    """Yields the notes on a model's weights, and on the kind of its standard errors."""
    if model.get("weights"):
        yield f"Weighted by {wording.label(model['weights'])}."
    if model.get("clustered"):
        known = model["personSilos"]
        silos = model["silos"]
        only = f" only in the {known} of {silos} silos with identifiers. Elsewhere, rows are taken for independent"
        yield f"Standard errors are clustered by person{only if known < silos else ''}."
    elif model.get("robust"):
        yield f"Robust standard errors ({'HC0' if 'family' in model else 'Lin and Wei'})."
    elif model.get("weights"):
        yield "For propensity or sampling weights these standard errors are wrong; set `robust: true`."


def coefficient_table(wording: Wording, title: str, model: Json, ratio: str | None, notes: list[str]) -> ReportTable:
    terms = ModelTerms(model)
    head = ["", "coefficient", "SE", f"{ratio or 'estimate'} (95% CI)", "p"]
    rows: list[list[Cell]] = []
    for row in terms.rows():
        label = terms.label(wording, row["term"])
        if row["estimate"] is None:
            rows.append([label, *[HIDDEN] * 4])
        elif ratio and not terms.is_effect(row):
            rows.append([label, *write_coefficient_and_error(row, None), "", _p_of_coefficient(wording, row)])
        else:
            effect = write_effect(row, ratio)
            rows.append([label, *write_coefficient_and_error(row, ratio), effect, _p_of_coefficient(wording, row)])
    notes = [*notes, *wording.signs(rows)]
    if ratio and any(HIDDEN in row[1:] for row in rows):
        notes.append("That includes separation by a level: if its rows all have the same outcome, no estimate exists.")
    notes += _borderline_terms(wording, terms)
    for spline in model.get("splines", ()):
        shown = (
            "its effects at the knots" if spline["effects"] else "the coefficients of its basis, which are no effects"
        )
        notes = [*notes, f"{terms.label(wording, spline['term'])} is shown by {shown}."]
    references = ", ".join(f"{wording.label(name)} = {level}" for name, level in model["references"].items())
    if references:
        notes = [*notes, f"Reference levels: {references}."]
    if not ratio:
        head = [head[0], "coefficient (95% CI)", "SE", "p"]
        rows = [[row[0], row[3], row[2], row[4]] for row in rows]
    freedom = model.get("residualDegreesOfFreedom")
    method = f"t tests and intervals with {freedom:,} df." if freedom else "Wald tests and intervals."
    notes += [method, *_fit_notes(wording, model)]
    return ReportTable.from_cells(title, head, rows, notes, in_notes=list(_measures(wording, model).values()))


def _has_rounded_p(wording: Wording, row: Json) -> bool:
    """Returns whether the row's p-value is rounded. In results from Umbel 0.4, the p-value is itself a bound."""
    return is_rounded(row) and "inference" in wording.result


def _p_of_coefficient(wording: Wording, row: Json) -> Cell:
    return _p_cell(wording, row["p"], *bound_exact_p(row)) if _has_rounded_p(wording, row) else wording.p(row["p"])


def p_of_test(wording: Wording, test: Json) -> Cell:
    if "pAtLeast" not in test:
        return wording.p(test["p"])
    return _p_cell(wording, test["p"], test["pAtLeast"], test["pAtMost"], "a p-value")


def _p_cell(wording: Wording, p: float, low: float, high: float, kind: str = "") -> RoundedCell:
    text = wording.p(p)
    written = float(text.lstrip("<>"))
    # "<0.001" is wrong only by what can lie above it, and ">0.9" by what can lie below.
    below = 0 if text.startswith("<") else written - low
    above = 0 if text.startswith(">") else high - written
    return RoundedCell(text, max(0, below, above), kind)


def _borderline_terms(wording: Wording, terms: ModelTerms) -> Iterator[str]:
    """Yields a note for each effect whose significance the rounding may have decided."""
    for row in terms.effects():
        if _has_rounded_p(wording, row):
            low, high = bound_exact_p(row)
            if low < SIGNIFICANT < high:
                lowest = lower_bound(low, place_of(low))
                highest = trim_zeros(upper_bound(high, place_of(high) - 1))
                label = terms.label(wording, row["term"])
                yield f"{label} is borderline: without rounding, its p lies between {lowest} and {highest}."


def glm(wording: Wording, step: Json) -> Iterator[ReportTable]:
    note_of_setting = {
        "event": f"The outcome is {wording.label(step['response'])} = {step['event']}.",
        "adjustForSilo": "Adjusted for the silo: each has an intercept of its own, which it keeps.",
        "offset": f"Offset: {step['offset']}.",
    }
    notes = [note for key, note in note_of_setting.items() if step[key] is not None and step[key] is not False]
    notes += weighting(wording, step)
    yield coefficient_table(
        wording, f"{MODELS[step['family']]}: {step['formula']}", step, RATIOS.get(step["family"]), notes
    )
    yield from joint_tests(wording, step)


def trees(wording: Wording, step: Json) -> Iterator[ReportTable]:
    curve = step["curve"]
    areas = step["auc"] or {}
    rows = [
        [name, number(curve[key][step["trees"] - 1]), *([number(areas[key])] if areas else [])]
        for key, name in (("train", "training rows"), ("heldOut", "held-out rows"))
        if curve[key]
    ]
    stopped = f", the best of {step['grownTrees']}" if step["grownTrees"] > step["trees"] else ""
    notes = [f"{step['trees']} boosting rounds{stopped}. xgboost loads the model from {step['file']}."]
    notes.append("That file can reveal the targets of training rows to a reader who knows their features.")
    unused = ", ".join(map(wording.label, step["unusedFeatures"]))
    if unused:
        notes.append(f"Not used, since too few silos have {wording.silo_minimum} values or more: {unused}.")
    if not curve["heldOut"]:
        notes.append("No rows were held out, so these scores are too good; set earlyStopping for an estimate.")
    title = f"{step['kind']} of {wording.label(step['target'])}"
    yield ReportTable(title, ["", curve["metric"], *(["AUC"] if areas else [])], rows, notes)
    importances = step["importances"]
    rows = [
        [wording.label(feature["feature"]), f"{feature['gain']:.1%}", count(feature["splits"])]
        for feature in importances
    ]
    more = [f"result.json has all {len(importances)} features."] if len(importances) > MAX_FEATURES else []
    yield ReportTable("Importance of the features", ["", "share of the gain", "splits"], rows[:MAX_FEATURES], more)
