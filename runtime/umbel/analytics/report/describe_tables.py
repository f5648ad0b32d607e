"""The tables of `describe`."""

from __future__ import annotations

from collections.abc import Iterator

from umbel.analytics.report.digits import lower_bound, percent, true_digits, upper_bound, within
from umbel.analytics.report.wording import ABSENT, HIDDEN, Json, ReportTable, Wording, count, number, trimmed

QUARTILES = (25, 50, 75)
TESTS = {"ChiSquared": "Pearson's chi-squared test", "WelchT": "Welch's t test", "WelchAnova": "Welch's ANOVA"}
COMPARISONS = {"smd": "SMD", "test": "p"}
LEAST_EXPECTED = 5
ABOVE_ZERO = 1e-300  # the bound of an interval that lies between 0 and all positive numbers


def tables(words: Wording, step: Json) -> Iterator[ReportTable]:
    yield _baseline(words, step)
    for crosstab in step["crosstabs"]:
        yield _crosstab(words, crosstab)
    correlations = step.get("correlations")
    if correlations:
        names = [words.label(name) for name in correlations["columns"]]
        max_error = correlations.get("maxError", 0)
        cells = [[_correlation(cell, max_error) for cell in row] for row in correlations["values"]]
        rows = [[name, *row] for name, row in zip(names, cells, strict=True)]
        yield ReportTable(
            "Correlations",
            ["", *names],
            rows,
            ["Pearson's r, from the rows that have both values.", *words.signs(rows)],
        )


def _correlation(value: float | None, max_error: float) -> str:
    if value is None:
        return ABSENT
    if max_error <= 0.005:
        return f"{value:.2f}"
    return true_digits(value, max(-1, value - max_error), min(1, value + max_error), coarsest=0.1)[0]


def _baseline(words: Wording, step: Json) -> ReportTable:
    groups = step.get("groups", [])
    sizes = [step["rows"], *(group["rows"] for group in groups)]
    rows = [["rows", *map(count, sizes)]]
    notes = []
    for column in step["columns"]:
        label = words.label(column["name"])
        rows.append([label, *[""] * len(sizes), *_comparison(words, column)])
        if column["all"] is None:
            rows.append([" not released", *[ABSENT] * len(sizes)])
            notes.append(f"{label}: too few silos ({column['silos']}) have {words.silo_minimum} values or more.")
            continue
        rows += _lines(words, column, sizes)
        if column["silos"] < step["silos"]:
            kept = (
                f"; a silo's values count as missing if it has fewer than {words.silo_minimum}"
                if column["withholding"]
                else ""
            )
            notes.append(f"{label}: values from {column['silos']} silos{kept}.")
    if step.get("weights"):
        notes.append(f"Means, shares and SMDs are weighted by {words.label(step['weights'])}. Counts of rows are not.")
    elif any("levels" not in column and column["all"] for column in step["columns"]):
        size = f" of at least {words.least} rows" if words.least > 1 else ""
        notes.append(f"Percentiles are estimated within intervals{size} (see result.json).")
    if words.is_rounded:
        notes.append("Counts are rounded to five.")
    if any(sign in cell for row in rows for cell in row[1 : 1 + len(sizes)] for sign in ("[<", ", ≥")):
        notes.append("With < or ≥, a percentile is only bounded, because too few values lie beyond it to say more.")
    head = ["", "all", *(words.group(step["by"], group["level"]) for group in groups)]
    head += [name for key, name in COMPARISONS.items() if any(key in column for column in step["columns"])]
    rows = [row + [""] * (len(head) - len(row)) for row in rows]
    title = "Weighted summary" if step.get("weights") else "Summary"
    title += f" by {words.label(step['by'])}" if groups else ""
    return ReportTable(title, head, rows, [*words.signs(rows), *notes, *_comparison_notes(words, step)])


def _comparison(words: Wording, column: Json) -> Iterator[str]:
    """Yields the standardized difference and the p-value, if the result has them."""
    groups = [group for group in column.get("groups", ()) if group["count"] != 0]
    hidden = any(None in (group["count"], *group.get("counts", [group.get("mean")])) for group in groups)
    instead = HIDDEN if hidden else ABSENT
    if "smdAtLeast" in column and len(groups) > 1:
        yield _range_of_smd(column["smdAtLeast"], column["smdAtMost"])
    elif "smd" in column:
        yield instead if column["smd"] is None else f"{column['smd']:.3f}"
    if "test" in column:
        yield words.p(column["test"]["p"]) if column["test"] else instead


def _range_of_smd(low: float | None, high: float | None) -> str:
    if low is None:
        return HIDDEN
    if high is None:
        return f"≥{lower_bound(low, -1)}"
    place = -2 if high - low < 0.2 else -1
    return f"{lower_bound(low, place)} to {upper_bound(high, place)}"


def _comparison_notes(words: Wording, step: Json) -> Iterator[str]:
    if any("smd" in column for column in step["columns"]):
        largest = ", the largest between two groups" if len(step["groups"]) > 2 else ""
        yield f"SMD: absolute standardized mean difference{largest}, without missing values."
    if any("smdAtLeast" in column for column in step["columns"]):
        yield "The exact SMD lies in the given range. It is suppressed if that reaches from below 0.1 to above 0.8."
    tests = {words.label(column["name"]): column["test"] for column in step["columns"] if column.get("test")}
    if step.get("testsOmitted"):
        yield "No tests: they need independent rows, and some persons have several. Compare the groups with a model."
    if tests:
        adapted = ", adapted to the rounding" if words.is_rounded else ""
        yield f"p: {' or '.join(dict.fromkeys(TESTS[test['method']] for test in tests.values()))}{adapted}."
    if words.is_rounded and tests:
        yield "These tests use the rounded numbers, which can move p across 0.05. Test a trial's outcome with a model."
    sparse = [name for name, test in tests.items() if test.get("leastExpected", LEAST_EXPECTED) < LEAST_EXPECTED]
    if sparse:
        verb = "may be" if words.is_rounded else "is"
        yield f"An expected count {verb} below {LEAST_EXPECTED}, so p is unreliable for {', '.join(sparse)}."


def _lines(words: Wording, column: Json, sizes: list[int | None]) -> Iterator[list[str]]:
    summaries = [column["all"], *column.get("groups", ())]
    totals = list(zip(summaries, sizes, strict=True))
    for at, level in enumerate(column.get("levels", ())):
        yield [f" {level}", *(_level(words, summary, at, total) for summary, total in totals)]
    if "levels" not in column:
        found = [_statistics(summary, column["all"].get("std")) for summary in summaries]
        for name in found[0] or ["mean (SD)"]:
            absent = [ABSENT if summary["count"] == 0 else HIDDEN for summary in summaries]
            cells = [cell.get(name, instead) for cell, instead in zip(found, absent, strict=True)]
            if cells[0] != f"{HIDDEN}, {HIDDEN}":  # a small study has no percentiles 5 and 95
                yield [f" {name}", *cells]
    if column["all"]["missing"] != 0:
        yield [" missing", *(words.count_of(summary["missing"], total) for summary, total in totals)]


def _level(words: Wording, summary: Json, at: int, total: int | None) -> str:
    if "shares" not in summary or summary["count"] == 0:
        cells = [cell for cell in (*summary["counts"], summary["missing"]) if cell != 0]
        if words.is_rounded and summary["counts"][at] and len(cells) == 1:  # the other cells' 0 is exact
            return f"{cells[0]:,} (100%)"
        return words.count_of(summary["counts"][at], total)
    if summary["shares"][at] is None:
        return HIDDEN
    step = summary["shareSteps"][at] if "shareSteps" in summary else 0.01  # Umbel 0.4 did not store it
    return percent(summary["shares"][at], step / 2)


def _statistics(summary: Json, deviation: float | None) -> dict[str, str]:
    if "mean" not in summary:
        return {}
    if summary.get("step"):
        coarsest = max(summary["std"] / 4, summary["step"])
        mean, std = (within(summary[key], summary["step"] / 2, coarsest) for key in ("mean", "std"))
        at = {entry["percent"]: _rounded_percentile(entry, coarsest) for entry in summary.get("percentiles", ())}
    else:
        deviation = min(filter(None, (deviation, summary["std"])), default=None)  # a group's can be far smaller
        mean, std = (number(summary[key], deviation) for key in ("mean", "std"))
        at = {entry["percent"]: _percentile(entry, deviation) for entry in summary.get("percentiles", ())}
    moments = {"mean (SD)": f"{mean} ({std})"}
    if not at:
        return moments
    return moments | {
        "median [Q1, Q3]": f"{at[50]} [{at[25]}, {at[75]}]",
        "percentiles 5, 95": f"{at[5]}, {at[95]}",
        **{f"percentile {rank:g}": entry for rank, entry in at.items() if rank not in (5, *QUARTILES, 95)},
    }


def _rounded_percentile(found: Json, coarsest: float) -> str:
    value = found["value"]
    if value is None:
        return HIDDEN
    if value:  # outliers may make the deviation far larger than the value
        coarsest = min(coarsest, abs(value) / 2)
    return true_digits(value, found["low"], found["high"], coarsest)[0]


def _percentile(found: Json, deviation: float | None) -> str:
    for key, sign, at_zero in (("value", "", "0"), ("high", "<", "≤0"), ("low", "≥", ">0")):
        if found[key] == ABOVE_ZERO:
            return at_zero
        value = found[key]
        if value is not None:  # outliers may make the deviation far larger than the value
            return sign + trimmed(number(value, min(deviation or 0, abs(value))))
    return HIDDEN


def _crosstab(words: Wording, crosstab: Json) -> ReportTable:
    title = f"{words.label(crosstab['rows'])} by {words.label(crosstab['columns'])}"
    if crosstab["counts"] is None:
        return ReportTable(title, [], [], [f"Not released: too few silos have {words.silo_minimum} values or more."])
    across = [*(words.group(crosstab["columns"], level) for level in crosstab["columnLevels"]), "missing"]
    kept = [at for at, total in enumerate(crosstab["columnTotals"]) if at < len(across) - 1 or total != 0]
    lines = list(zip([*crosstab["rowLevels"], "missing"], crosstab["counts"], crosstab["rowTotals"], strict=True))
    rows = [
        [str(level), *(count(cells[at]) for at in kept), count(total)]
        for level, cells, total in (lines if lines[-1][2] != 0 else lines[:-1])
    ]
    rows.append(["all", *(count(crosstab["columnTotals"][at]) for at in kept), ""])
    head = [words.label(crosstab["rows"]), *(across[at] for at in kept), "all"]
    return ReportTable(title, head, rows, list(words.signs(rows)))
