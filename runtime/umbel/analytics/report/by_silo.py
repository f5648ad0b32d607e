"""The estimates of each silo: as a table, with their heterogeneity, and as a forest plot for each term."""

from collections.abc import Iterator

from umbel.analytics.report.digits import place_of, trim_zeros, write_number, write_rounded_p
from umbel.analytics.report.drawing import ReportFigure
from umbel.analytics.report.effects import write_effect
from umbel.analytics.report.figures import effect_axis
from umbel.analytics.report.model_tables import RATIOS, weighting
from umbel.analytics.report.model_terms import ModelTerms
from umbel.analytics.report.rounded_cells import Cell, describe_rounding
from umbel.analytics.report.survival_tables import HAZARD_RATIO
from umbel.analytics.report.wording import HIDDEN, Json, ReportTable, Wording, count, number, p_is
from umbel.report.charts import WIDE
from umbel.report.forest import ForestPlot, Row, draw_forest

ALL = "all silos"
OWN_ROWS = "Each silo's estimate comes from its own rows alone, and is rounded."
OF_ROUNDED = "These measures describe the rounded estimates, and can be far from those of the exact ones."
# The side of a silo's square.
SMALLEST = 4
LARGEST = 12


def _terms(wording: Wording, step: Json) -> tuple[list[tuple[str, Json]], str | None, str]:
    """Returns the entries of ``bySilo`` with their labels, the kind of ratio if they are ratios, and their kind."""
    result = step.get("cox") or step
    entries = result.get("bySilo", ())
    if step["step"] == "describe" or not entries:
        return [(wording.label(entry["term"]), entry) for entry in entries], None, "mean"
    ratio = HAZARD_RATIO if step["step"] == "survival" else RATIOS.get(step.get("family", ""))
    terms = ModelTerms(result)
    return [(terms.label(wording, entry["term"]), entry) for entry in entries], ratio, ratio or "coefficient"


def _labeled_estimates(entry: Json) -> list[tuple[str, Json]]:
    return [*((row["silo"], row) for row in entry["silos"]), (ALL, entry["all"])]


def _format_effect(row: Json, ratio: str | None) -> Cell:
    if row["estimate"] is not None and not row["standardError"]:
        return trim_zeros(number(row["estimate"]))
    return write_effect(row, ratio)


def _write_measures(heterogeneity: Json) -> list[str]:
    tau = write_number(heterogeneity["tauSquared"], place_of(heterogeneity["tauSquared"] or 1))
    return [
        write_number(heterogeneity["q"], 0),
        str(heterogeneity["degreesOfFreedom"]),
        write_rounded_p(heterogeneity["p"]),
        f"{heterogeneity['iSquared']:.0%}",
        tau,
    ]


def _warn_if_borderline(label: str, heterogeneity: Json | None) -> list[str]:
    """Warns if only the rounding may have kept the test from being significant."""
    if heterogeneity and heterogeneity.get("pAtLeast", 0) < 0.05 <= heterogeneity["p"]:
        return [f"{label}: without rounding, p could be below 0.05."]
    return []


def _why_hidden(wording: Wording, step: Json, kind: str) -> str:
    causes = [f"it rests on fewer than {wording.min_count} {wording.unit} or events"]
    if kind != "mean":
        causes.append("its rows do not fit the same model")
    if (step.get("cox") or step).get("notCollected"):
        causes.append("the silo had not collected a column")
    return f"{HIDDEN} Suppressed: {', or '.join(causes)}."


def tables(wording: Wording, step: Json) -> Iterator[ReportTable]:
    entries, ratio, kind = _terms(wording, step)
    if not entries:
        return
    rows: list[list[Cell]] = []
    measures = []
    for label, entry in entries:
        rows += [
            [label, "", ""],
            *([f" {name}", count(row["rows"]), _format_effect(row, ratio)] for name, row in _labeled_estimates(entry)),
        ]
        heterogeneity = entry["heterogeneity"]
        if heterogeneity:
            measures.append([label, *_write_measures(heterogeneity), heterogeneity["mostDifferent"] or ""])
    notes = [OWN_ROWS, *weighting(wording, step.get("cox") or step)]
    if any(HIDDEN in row for row in rows):
        notes.append(_why_hidden(wording, step, kind))
    yield ReportTable.from_cells(f"{kind.capitalize()}s by silo", ["", "rows", f"{kind} (95% CI)"], rows, notes)
    if measures:
        notes = [
            f"Cochran's Q, and DerSimonian and Laird's tau²{' of the logarithm' if ratio else ''}, from the silos that "
            "have an interval. If one differs most, check its units and codes first.",
            *(doubt for label, entry in entries for doubt in _warn_if_borderline(label, entry["heterogeneity"])),
            OF_ROUNDED,
        ]
        yield ReportTable("Heterogeneity", ["", "Q", "df", "p", "I²", "tau²", "differs most"], measures, notes)


def forests(wording: Wording, step: Json) -> Iterator[ReportFigure]:
    entries, ratio, kind = _terms(wording, step)
    result = step.get("cox") or step
    model = [f"Model: {result['formula']}."] if "formula" in result else []
    context = [*model, wording.basis(result), *weighting(wording, result), OWN_ROWS]
    for label, entry in entries:
        if sum(row["estimate"] is not None for row in entry["silos"]) > 1:
            note = "A square's area grows with the silo's precision. The diamond is the estimate from the pooled rows."
            heterogeneity = entry["heterogeneity"]
            if heterogeneity:
                q, freedom, p, share, tau = _write_measures(heterogeneity)
                note = f"Heterogeneity: Q = {q}, {freedom} df, {p_is(p)}, I² = {share}, tau² = {tau}. {note}"
                note = " ".join([note, *_warn_if_borderline(label, heterogeneity), OF_ROUNDED])
            if any(row["estimate"] is None for row in entry["silos"]):
                note += f" {_why_hidden(wording, step, kind)}"
            note = " ".join(
                [note, *describe_rounding(_format_effect(row, ratio) for _, row in _labeled_estimates(entry))]
            )
            plot = _draw_forest_plot(entry, ratio, kind)
            yield ReportFigure(f"By silo, {label}", WIDE, plot.height, plot.elements, note=note, context=context)


def _draw_forest_plot(entry: Json, ratio: str | None, kind: str) -> ForestPlot:
    min_error = min(filter(None, (row["standardError"] for row in entry["silos"])), default=0)
    rows = [
        Row(
            label=name,
            cells=(str(_format_effect(row, ratio)), count(row["rows"])),
            value=row["estimate"],
            low=row["low"],
            high=row["high"],
            mark="diamond" if name == ALL else "square",
            side=max(SMALLEST, LARGEST * min_error / (row["standardError"] or min_error or 1)),
        )
        for name, row in _labeled_estimates(entry)
    ]
    ends = [end for row in rows for end in (row.value, row.low, row.high) if end is not None]
    axis = effect_axis(ends, ratio, has_null=kind != "mean")
    return draw_forest(rows, axis, ("", f"{kind} (95% CI)", "rows"), width=WIDE)
