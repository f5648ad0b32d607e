"""The tables of `glm`, `survival` and `trees`."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator

from umbel.analytics.report.digits import (
    THROUGH,
    confidence_limit,
    error_slack,
    lower_bound,
    percent,
    place_of,
    true_digits,
    upper_bound,
    within,
)
from umbel.analytics.report.wording import ABSENT, HIDDEN, Json, ReportTable, Wording, count, number, p_is, trimmed

MODELS = {"Gaussian": "Linear regression", "Binomial": "Logistic regression", "Poisson": "Poisson regression"}
RATIOS = {"Binomial": "odds ratio", "Poisson": "rate ratio"}
HAZARD_RATIO = "hazard ratio"
COX = "Cox model"
NOT_REACHED = "NR"
MOST_FEATURES = 20
HYPOTHESES = {"AllZero": "all coefficients are 0", "Linear": "the spline is linear"}


def term(words: Wording, name: str) -> str:
    """Returns ``sex[T.male]`` as ``sex: male``, with the columns' labels."""
    parts = re.findall(r"([^:\[]+)(?:\[(?:T\.)?(.*?)\](?=:|$))?", name)
    return " \N{MULTIPLICATION SIGN} ".join(
        words.label(name) + (f": {level}" if level else "") for name, level in parts
    )


def effect(row: Json, ratio: str | None) -> str:
    """Writes an estimate with its interval, with enough decimals to tell the ends apart."""
    values = [row[key] for key in ("estimate", "low", "high")]
    if row["estimate"] is None:
        return HIDDEN
    if ratio and max(map(abs, values)) > 700:
        return ABSENT
    if row.get("step") and row["low"] < row["high"]:
        return _rounded_effect(row, ratio)
    estimate, low, high = map(math.exp, values) if ratio else values
    scale = min(10 * (high - low), low if ratio else max(abs(low), abs(high)))
    # An end that is tiny beside the other one must still show on which side of 0 it lies.
    ends = [number(end, 10 * end if 0 < 100 * abs(end) < scale else scale) for end in (low, high)]
    return f"{number(estimate, scale)} ({ends[0]} to {ends[1]})"


def _rounded_effect(row: Json, ratio: str | None) -> str:
    """The last digit is worth at most a standard error, and a ratio below 10 keeps a decimal."""
    slack = row["step"] / 2
    values = [row["estimate"], row["estimate"] - slack, row["estimate"] + slack, row["low"], row["high"]]
    estimate, least, most, low, high = map(math.exp, values) if ratio else values
    coarsest = (high - low) / 4
    if ratio:
        coarsest = min(coarsest, estimate, max(0.1, estimate / 10))
    written, place = true_digits(estimate, least, most, coarsest)
    nulls = (0, 1) if ratio else (0,)
    limits = " to ".join(confidence_limit(limit, place, *nulls) for limit in (low, high))
    return f"{written} ({limits})"


def _coefficient_and_error(row: Json) -> list[str]:
    error = row["standardError"]
    if not row.get("step"):
        return [number(row["estimate"]), number(error)]
    coefficient = within(row["estimate"], row["step"] / 2, coarsest=error)
    return [coefficient, within(error, error_slack(error, row["step"]), coarsest=error / 3)]


def effects(model: Json, *, with_hidden: bool = False) -> list[Json]:
    """Returns the rows of a model that can be read as effects. The coefficients of a spline's basis cannot."""
    return [row for row in _rows(model) if _is_effect(row) and (with_hidden or row["estimate"] is not None)]


def _is_effect(row: Json) -> bool:
    return row["term"] != "Intercept" and not re.search(r"(^|:)spline\(", row["term"])


def _rows(model: Json) -> Iterator[Json]:
    """Yields the coefficients, with the effects at a spline's knots in place of its basis if it has them."""
    splines = {name: spline for spline in model.get("splines", ()) if spline["effects"] for name in spline["basis"]}
    for row in model["coefficients"]:
        spline = splines.get(row["term"])
        if spline is None:
            yield row
        elif row["term"] == spline["basis"][0]:
            for knot in spline["effects"]:
                yield knot | {"term": f"{knot['term']}[{knot['at']:.12g} vs {spline['reference']:.12g}]"}


def _fit(words: Wording, model: Json) -> Iterator[str]:
    """Yields the notes on a model's fit, and on what is suppressed of it."""
    names = {"rSquared": "R²", "auc": "AUC", "aic": "AIC"}
    shown = [f"{name} {_measure(words, model, key)}" for key, name in names.items() if model.get(key) is not None]
    if shown:
        yield f"{', '.join(shown)}.".replace(THROUGH, " to ")
    if model.get("aucMaxError", 0) > 0.01 and not words.is_rounded:
        yield f"The AUC is computed from groups of rows, and can be off by up to {model['aucMaxError']}."
    names["covariance"] = "the covariance matrix"
    hidden = [name for key, name in names.items() if key in model and model[key] is None]
    if hidden:
        yield f"Suppressed to protect fewer than {words.least} rows: {', '.join(hidden)}."


def _measure(words: Wording, model: Json, key: str) -> str:
    if words.is_rounded and key == "aic":
        return within(model[key], 5, coarsest=10)
    if words.is_rounded:
        return within(model[key], model.get(f"{key}MaxError", 0.005), coarsest=0.1)
    return format(model[key], {"rSquared": ".3f", "auc": ".2f", "aic": ",.1f"}[key])


def _joint_tests(words: Wording, model: Json) -> Iterator[ReportTable]:
    rows = [
        [
            term(words, test["term"]),
            HYPOTHESES[test["hypothesis"]],
            words.statistic(test),
            str(test["degreesOfFreedom"]),
            _range_of_p(words, test),
        ]
        for test in model.get("jointTests", ())
    ]
    if words.is_rounded:  # a term with a hidden coefficient has no test
        rows = [[HIDDEN if cell == ABSENT else cell for cell in row] if row[-1] == ABSENT else row for row in rows]
    if rows:
        head = ["", "null hypothesis", words.chi_squared, "df", "p"]
        yield ReportTable("Joint Wald tests", head, rows, list(words.signs(rows)))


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
    head = ["", "coefficient", "SE", f"{ratio or 'estimate'} (95% CI)", "p"]
    rows = [
        [
            term(words, row["term"]),
            *_coefficient_and_error(row),
            "" if ratio and not _is_effect(row) else effect(row, ratio),
            words.p(row["p"]),
        ]
        if row["estimate"] is not None
        else [term(words, row["term"]), *[HIDDEN] * 4]
        for row in _rows(model)
    ]
    notes = [*notes, *words.signs(rows)]
    if ratio and any(HIDDEN in row[1:] for row in rows):
        notes.append("That includes separation by a level: if its rows all have the same outcome, no estimate exists.")
    if "inference" in words.result and any(
        row.get("step") and row["step"] > row["standardError"] / 4 and 0.01 < row["p"] < 0.25 for row in _rows(model)
    ):
        notes.append("With so few rows or events, rounding can make p several times too small or too large.")
    for spline in model.get("splines", ()):
        shown = (
            "its effects at the knots" if spline["effects"] else "the coefficients of its basis, which are no effects"
        )
        notes = [*notes, f"{term(words, spline['term'])} is shown by {shown}."]
    references = ", ".join(f"{words.label(name)} = {level}" for name, level in model["references"].items())
    if references:
        notes = [*notes, f"Reference levels: {references}."]
    if not ratio:
        head = [head[0], "coefficient (95% CI)", "SE", "p"]
        rows = [[row[0], row[3], row[2], row[4]] for row in rows]
    return ReportTable(title, head, rows, [*notes, "Wald tests and intervals.", *_fit(words, model)])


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


def survival(words: Wording, step: Json) -> Iterator[ReportTable]:
    rows = [
        [
            words.group(step["by"], curve["level"]),
            count(curve["rows"]),
            count(curve["events"]),
            *_median(curve),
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
    if any(" to " in row[3] for row in rows):
        notes.append("A median that is given as a range contains the median of the exact times.")
    notes += about_curves(words, step)
    if step["crowded"]:
        remedy = "If their times differ, set a smaller `interval`: this one can distort the medians and the test."
        notes.append(f"Many of the events fall into one interval. {remedy}")
    if any(NOT_REACHED in cell for row in rows for cell in row[3:]):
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
    yield ReportTable(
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
    rows = [
        [
            term(words, test["term"]),
            *([HIDDEN] * 2 if test["p"] is None else [words.statistic(test), _range_of_p(words, test)]),
        ]
        for test in cox.get("proportionalHazards", ())
    ]
    if rows:
        note = (
            "A small p means that the hazard ratio changes with time; the exact p lies in the given range. This is "
            "Grambsch and Therneau's approximate test of the scaled Schoenfeld residuals against untransformed time, "
            "with 1 df. R's cox.zph does another test, and can find a change that this one misses."
        )
        head = ["", words.chi_squared, "p"]
        yield ReportTable("Test of proportional hazards", head, rows, [note, *words.signs(rows)])


def _range_of_p(words: Wording, test: Json) -> str:
    """The upper end belongs to the statistic's lower bound, which is printed beside it."""
    if "pAtLeast" not in test:
        return words.p(test["p"])
    low = test["pAtLeast"]
    high = max(0.001, test["pAtMost"])
    at_most = trimmed(upper_bound(high, place_of(high)))
    return f"<{at_most}" if low < 0.001 else f"{lower_bound(low, place_of(low))} to {at_most}"


def _median(curve: Json) -> tuple[str, str]:
    """Writes the median and its confidence interval, which the results of Umbel 0.2 lack."""
    if curve["rows"] is None:
        return HIDDEN, HIDDEN

    def span(*keys: str) -> str:
        ends = [NOT_REACHED if curve[key] is None else f"{curve[key]:.12g}" for key in keys if key in curve]
        return " to ".join(dict.fromkeys(ends)) or ABSENT

    return span("medianAtLeast", "median"), span("medianLow", "medianHigh")


def survival_at(entry: Json) -> str:
    if "maxError" in entry:
        estimate = percent(entry["survival"], entry["maxError"])
        if entry["low"] == entry["high"]:  # there is no band, or no event yet
            return estimate
        place = 0 if entry["high"] - entry["low"] > 0.04 else -1
        low, high = (confidence_limit(100 * entry[end], place, 0, 100) for end in ("low", "high"))
        return f"{estimate} ({low}% to {high}%)"
    limits = "" if entry["low"] is None else " ({low:.1%} to {high:.1%})".format(**entry)
    return f"{entry['survival']:.1%}{limits}"


def at_risk(entry: Json) -> str:
    return f"≥{entry['atRiskAtLeast']:,}" if "atRiskAtLeast" in entry else count(entry["atRisk"])


def _survival_at_times(words: Wording, step: Json) -> Iterator[ReportTable]:
    rows = []
    for curve in step["curves"]:
        if curve["rows"] and curve.get("times"):  # the results of Umbel 0.2 have no times
            rows.append([words.group(step["by"], curve["level"]), "", ""])
            for entry in curve["times"]:
                estimate = (
                    survival_at(entry) if entry["survival"] is not None else HIDDEN if words.least > 1 else ABSENT
                )
                rows.append([f" {entry['time']:.12g}", estimate, at_risk(entry)])
    if rows:
        notes = ["At risk are the rows whose time is later.", *about_curves(words, step), *words.signs(rows)]
        yield ReportTable(
            "Survival at fixed times", [words.label(step["time"]), "survival (95% CI)", "at risk"], rows, notes
        )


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
