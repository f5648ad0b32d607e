"""The tables of `glm`, `survival` and `trees`."""

from __future__ import annotations

from collections.abc import Iterator

from umbel.analytics.report.digits import at_place, lower_bound, max_distance, place_of, trimmed, upper_bound
from umbel.analytics.report.effects import bound_exact_p, is_rounded, write_coefficient_and_error, write_effect
from umbel.analytics.report.rounded_cells import Cell, RoundedCell
from umbel.analytics.report.terms import ModelTerms
from umbel.analytics.report.wording import ABSENT, HIDDEN, Json, ReportTable, Wording, count, number, p_is

MODELS = {"Gaussian": "Linear regression", "Binomial": "Logistic regression", "Poisson": "Poisson regression"}
RATIOS = {"Binomial": "odds ratio", "Poisson": "rate ratio"}
HAZARD_RATIO = "hazard ratio"
COX = "Cox model"
NOT_REACHED = "NR"
MOST_FEATURES = 20
HYPOTHESES = {"AllZero": "all coefficients are 0", "Linear": "the spline is linear"}
MEASURES = {"rSquared": "R²", "auc": "AUC", "aic": "AIC"}
SIGNIFICANT = 0.05


def _fit(words: Wording, model: Json) -> Iterator[str]:
    """Yields the notes on a model's fit, and on what is suppressed of it."""
    shown = [f"{MEASURES[key]} {cell}" for key, cell in _measures(words, model).items()]
    if shown:
        yield f"{', '.join(shown)}."
    if model.get("aucMaxError", 0) > 0.01 and not words.is_rounded:
        yield f"The AUC is computed from groups of rows, and can be off by up to {model['aucMaxError']}."
    names = MEASURES | {"covariance": "the covariance matrix"}
    hidden = [name for key, name in names.items() if key in model and model[key] is None]
    if hidden:
        yield f"Suppressed to protect fewer than {words.least} rows: {', '.join(hidden)}."


def _measures(words: Wording, model: Json) -> dict[str, Cell]:
    """Returns the measures of fit that the model has, by their keys."""
    cells: dict[str, Cell] = {}
    for key, name in MEASURES.items():
        value = model.get(key)
        if value is None:
            continue
        if words.is_rounded:
            place, slack = (0, 5) if key == "aic" else (-2, model.get(f"{key}MaxError", 0.005))
            max_error = max_distance(value, place, value - slack, value + slack)
            cells[key] = RoundedCell(at_place(value, place), max_error, f"the {name}")
        else:
            cells[key] = format(value, {"rSquared": ".3f", "auc": ".2f", "aic": ",.1f"}[key])
    return cells


def _joint_tests(words: Wording, model: Json) -> Iterator[ReportTable]:
    terms = ModelTerms(model)
    rows: list[list[Cell]] = [
        [
            terms.label(words, test["term"]),
            HYPOTHESES[test["hypothesis"]],
            words.statistic(test),
            str(test["degreesOfFreedom"]),
            _p_of_test(words, test),
        ]
        for test in model.get("jointTests", ())
    ]
    if words.is_rounded:  # a term with a hidden coefficient has no test
        rows = [[HIDDEN if cell == ABSENT else cell for cell in row] for row in rows]
    if rows:
        head = ["", "null hypothesis", words.chi_squared, "df", "p"]
        yield ReportTable.from_cells("Joint Wald tests", head, rows, list(words.signs(rows)))


def weighting(words: Wording, model: Json) -> Iterator[str]:
    """Yields the notes on a model's weights, and on the kind of its standard errors."""
    if model.get("weights"):
        yield f"Weighted by {words.label(model['weights'])}."
    if model.get("clustered"):
        known = model["personSilos"]
        silos = model["silos"]
        only = f" only in the {known} of {silos} silos with identifiers. Elsewhere, rows are taken for independent"
        yield f"Standard errors are clustered by person{only if known < silos else ''}."
    elif model.get("robust"):
        yield f"Robust standard errors ({'HC0' if 'family' in model else 'Lin and Wei'})."
    elif model.get("weights"):
        yield "For propensity or sampling weights these standard errors are wrong; set `robust: true`."


def _coefficients(words: Wording, title: str, model: Json, ratio: str | None, notes: list[str]) -> ReportTable:
    terms = ModelTerms(model)
    head = ["", "coefficient", "SE", f"{ratio or 'estimate'} (95% CI)", "p"]
    rows: list[list[Cell]] = []
    for row in terms.rows():
        label = terms.label(words, row["term"])
        if row["estimate"] is None:
            rows.append([label, *[HIDDEN] * 4])
        elif ratio and not terms.is_effect(row):
            rows.append([label, *write_coefficient_and_error(row, None), "", _p_of_coefficient(words, row)])
        else:
            effect = write_effect(row, ratio)
            rows.append([label, *write_coefficient_and_error(row, ratio), effect, _p_of_coefficient(words, row)])
    notes = [*notes, *words.signs(rows)]
    if ratio and any(HIDDEN in row[1:] for row in rows):
        notes.append("That includes separation by a level: if its rows all have the same outcome, no estimate exists.")
    notes += _borderline_terms(words, terms)
    for spline in model.get("splines", ()):
        shown = (
            "its effects at the knots" if spline["effects"] else "the coefficients of its basis, which are no effects"
        )
        notes = [*notes, f"{terms.label(words, spline['term'])} is shown by {shown}."]
    references = ", ".join(f"{words.label(name)} = {level}" for name, level in model["references"].items())
    if references:
        notes = [*notes, f"Reference levels: {references}."]
    if not ratio:
        head = [head[0], "coefficient (95% CI)", "SE", "p"]
        rows = [[row[0], row[3], row[2], row[4]] for row in rows]
    notes += ["Wald tests and intervals.", *_fit(words, model)]
    return ReportTable.from_cells(title, head, rows, notes, in_notes=list(_measures(words, model).values()))


def _has_rounded_p(words: Wording, row: Json) -> bool:
    """The p of Umbel 0.4 is itself a bound."""
    return is_rounded(row) and "inference" in words.result


def _p_of_coefficient(words: Wording, row: Json) -> Cell:
    return _p_cell(words, row["p"], *bound_exact_p(row)) if _has_rounded_p(words, row) else words.p(row["p"])


def _p_of_test(words: Wording, test: Json) -> Cell:
    if "pAtLeast" not in test:
        return words.p(test["p"])
    return _p_cell(words, test["p"], test["pAtLeast"], test["pAtMost"], "a p-value")


def _p_cell(words: Wording, p: float, low: float, high: float, kind: str = "") -> RoundedCell:
    text = words.p(p)
    written = float(text.lstrip("<>"))
    # "<0.001" is wrong only by what can lie above it, and ">0.9" by what can lie below.
    below = 0 if text.startswith("<") else written - low
    above = 0 if text.startswith(">") else high - written
    return RoundedCell(text, max(0, below, above), kind)


def _borderline_terms(words: Wording, terms: ModelTerms) -> Iterator[str]:
    """Yields a note for each effect whose significance the rounding may have decided."""
    for row in terms.effects():
        if _has_rounded_p(words, row):
            low, high = bound_exact_p(row)
            if low < SIGNIFICANT < high:
                least = lower_bound(low, place_of(low))
                most = trimmed(upper_bound(high, place_of(high) - 1))
                label = terms.label(words, row["term"])
                yield f"{label} is borderline: without rounding, its p lies between {least} and {most}."


def glm(words: Wording, step: Json) -> Iterator[ReportTable]:
    said = {
        "event": f"The outcome is {words.label(step['response'])} = {step['event']}.",
        "adjustForSilo": "Adjusted for the silo: each has an intercept of its own, which it keeps.",
        "offset": f"Offset: {step['offset']}.",
    }
    notes = [note for key, note in said.items() if step[key] is not None and step[key] is not False]
    notes += weighting(words, step)
    yield _coefficients(words, f"{MODELS[step['family']]}: {step['formula']}", step, RATIOS.get(step["family"]), notes)
    yield from _joint_tests(words, step)


def about_curves(words: Wording, step: Json) -> Iterator[str]:
    """Yields the notes on persons and weights, which hold for the tables and for the figure."""
    if step.get("repeated"):
        yield "Some persons have several rows, so there are no confidence intervals and no log-rank test."
    if step.get("weights"):
        weighted = f"Curves and medians are weighted by {words.label(step['weights'])}, and counts are not"
        yield f"{weighted}." + (" Intervals and the test use robust variances." if not step.get("repeated") else "")
    elif step["cox"] and step["cox"].get("weights"):
        yield "The curves and the log-rank test are not weighted; only the Cox model is."
    for curve in step["curves"]:
        if "endsEarlyAt" in curve:
            name = f" of {words.group(step['by'], curve['level'])}" if step["by"] else ""
            reason = "Later, rounding would outweigh the sampling error."
            yield f"The curve{name} ends at {curve['endsEarlyAt']:.12g}. {reason}"


def survival(words: Wording, step: Json) -> Iterator[ReportTable]:
    rows: list[list[Cell]] = [
        [
            words.group(step["by"], curve["level"]),
            count(curve["rows"]),
            count(curve["events"]),
            *_median(words, step, curve),
        ]
        for curve in step["curves"]
    ]
    event = f"The event is {words.label(step['event'])} = {step['eventLevel']}."
    notes = [event, *words.signs(rows)]
    if not step.get("exact"):
        unit = step.get("resolution", step["interval"])
        notes.append(
            f"Times are rounded up to multiples of {unit:g}. For exact estimates, set `resolution` to their unit."
        )
    if words.is_rounded:
        notes.append(
            f"Medians and their limits are rounded to multiples of {step['interval']:g}, the step's `interval`. "
            "They are those of the exact curve, so the drawn band can cross 50% elsewhere."
        )
    if any(" to " in str(row[3]) for row in rows):
        notes.append("A median that is given as a range contains the median of the exact times.")
    notes += about_curves(words, step)
    if step["crowded"]:
        remedy = "If their times differ, set a smaller `interval`: this one can distort the medians and the test."
        notes.append(f"Many of the events fall into one interval. {remedy}")
    if any(NOT_REACHED in str(cell) for row in rows for cell in row[3:]):
        notes.append(
            f"{NOT_REACHED}: not reached"
            + (f" while {words.least} {words.unit} remain at risk" if words.least > 1 else "")
            + "."
        )
    test = step["logRank"]
    if test:
        statistic = "" if words.is_rounded else f"chi-squared {words.statistic(test)}, "
        p = p_is(words.p(test["p"]))
        notes.append(f"Log-rank test: {statistic}{test['degreesOfFreedom']} df, {p}.")
    yield ReportTable.from_cells(
        "Kaplan-Meier estimates", ["", "rows", "events", f"median {words.label(step['time'])}", "95% CI"], rows, notes
    )
    yield from _survival_at_times(words, step)
    cox = step["cox"]
    if cox:
        events = "" if cox["events"] is None else f" {'About ' if words.is_rounded else ''}{cox['events']:,} events."
        stratified = "Stratified by silo, so it differs from a model with one baseline hazard. Ties by Efron's method."
        notes = [words.basis(cox) + events, stratified, event, *weighting(words, cox)]
        if words.is_rounded and "proportionalHazards" not in cox:
            notes.append("No test of proportional hazards: it needs a model without weights or robust errors.")
        yield _coefficients(words, f"{COX}: {cox['formula']}", cox, HAZARD_RATIO, notes)
        yield from _joint_tests(words, cox)
        yield from _proportional_hazards(words, cox)


def _proportional_hazards(words: Wording, cox: Json) -> Iterator[ReportTable]:
    terms = ModelTerms(cox)
    rows: list[list[Cell]] = []
    for test in cox.get("proportionalHazards", ()):
        cells: list[Cell] = [HIDDEN] * 2 if test["p"] is None else [words.statistic(test), _p_of_test(words, test)]
        rows.append([terms.label(words, test["term"]), *cells])
    if rows:
        note = (
            "A small p means that the hazard ratio changes with time. This is Grambsch and Therneau's approximate test "
            "of the scaled Schoenfeld residuals against untransformed time, with 1 df. R's cox.zph does another test, "
            "and can find a change that this one misses."
        )
        if "inference" in words.result:
            note += " Each p is the least that the rounding allows, so 0.05 means that the exact one is no smaller."
        head = ["", words.chi_squared, "p"]
        yield ReportTable.from_cells("Test of proportional hazards", head, rows, [note, *words.signs(rows)])


def _median(words: Wording, step: Json, curve: Json) -> tuple[Cell, str]:
    """Writes the median and its confidence interval, which the results of Umbel 0.2 lack."""
    if curve["rows"] is None:
        return HIDDEN, HIDDEN

    def span(*keys: str) -> str:
        ends = [NOT_REACHED if curve[key] is None else f"{curve[key]:.12g}" for key in keys if key in curve]
        return " to ".join(dict.fromkeys(ends)) or ABSENT

    median: Cell = span("medianAtLeast", "median")
    if words.is_rounded and curve["median"] is not None:
        median = RoundedCell(str(median), step["interval"] / 2, "a median")
    return median, span("medianLow", "medianHigh")


def survival_at(entry: Json) -> Cell:
    if "maxError" in entry:
        return _rounded_survival(entry)
    limits = "" if entry["low"] is None else " ({low:.1%} to {high:.1%})".format(**entry)
    return f"{entry['survival']:.1%}{limits}"


def _rounded_survival(entry: Json) -> RoundedCell:
    """Writes whole percentages, unless they would blur a narrow interval, or read as none or all."""
    percent = 100 * entry["survival"]
    has_interval = entry["low"] != entry["high"]  # else there is no band, or no event yet
    is_narrow = has_interval and entry["high"] - entry["low"] < 0.02
    is_extreme = 0 < percent < 100 and round(percent) in (0, 100)
    place = -1 if is_narrow or is_extreme else 0
    text = f"{at_place(percent, place)}%"
    if has_interval:
        text += f" ({at_place(100 * entry['low'], place)}% to {at_place(100 * entry['high'], place)}%)"
    slack = 100 * entry["maxError"]
    max_error = max_distance(percent, place, max(0, percent - slack), min(100, percent + slack))
    return RoundedCell(text, max_error, "survival", f"at {entry['time']:.12g}", " points")


def at_risk(entry: Json) -> str:
    return f"≥{entry['atRiskAtLeast']:,}" if "atRiskAtLeast" in entry else count(entry["atRisk"])


def _survival_at_times(words: Wording, step: Json) -> Iterator[ReportTable]:
    curves = [curve for curve in step["curves"] if curve["rows"] and curve.get("times")]  # Umbel 0.2 had no times
    if not curves:
        return
    rows: list[list[Cell]] = []
    for curve in curves:
        rows.append([words.group(step["by"], curve["level"]), "", ""])
        for entry in curve["times"]:
            if entry["survival"] is not None:
                estimate = survival_at(entry)
            elif words.least > 1 and entry["time"] <= curve.get("endsEarlyAt", entry["time"]):
                estimate = HIDDEN
            else:
                estimate = ABSENT
            rows.append([f" {entry['time']:.12g}", estimate, at_risk(entry)])
    notes = ["At risk are the rows whose time is later.", *about_curves(words, step), *words.signs(rows)]
    if any(_may_hide_late_events(entry) for curve in curves for entry in curve["times"]):
        notes.append(
            "An interval changes only where its curve drops. Rounding can hide up to four later events, which count "
            "for much if few are at risk."
        )
    head = [words.label(step["time"]), "survival (95% CI)", "at risk"]
    yield ReportTable.from_cells("Survival at fixed times", head, rows, notes)


def _may_hide_late_events(entry: Json) -> bool:
    """Whether the worst case of the rounding is larger than the whole interval."""
    return entry["low"] is not None and entry.get("maxError", 0) > entry["high"] - entry["low"]


def trees(words: Wording, step: Json) -> Iterator[ReportTable]:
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
    unused = ", ".join(map(words.label, step["unusedFeatures"]))
    if unused:
        notes.append(f"Not used, since too few silos have {words.silo_minimum} values or more: {unused}.")
    if not curve["heldOut"]:
        notes.append("No rows were held out, so these scores are too good; set earlyStopping for an estimate.")
    title = f"{step['kind']} of {words.label(step['target'])}"
    yield ReportTable(title, ["", curve["metric"], *(["AUC"] if areas else [])], rows, notes)
    found = step["importances"]
    rows = [[words.label(feature["feature"]), f"{feature['gain']:.1%}", count(feature["splits"])] for feature in found]
    more = [f"result.json has all {len(found)} features."] if len(found) > MOST_FEATURES else []
    yield ReportTable("Importance of the features", ["", "share of the gain", "splits"], rows[:MOST_FEATURES], more)
