"""The result as pandas DataFrames. Levels are text, and what is suppressed is missing."""

from collections.abc import Callable, Iterator
from typing import Any

from umbel.analytics.report.wording import Json

Records = list[dict[str, Any]]
Part = tuple[str, list[str], Records]  # the end of a frame's name, its index, its rows

COUNTS = ("count", "missing", "silos", "rows", "events", "atRisk", "atRiskAtLeast", "splits")
BASIS = (
    "silos",
    "rows",
    "persons",
    "rowsAtLeast",
    "dropped",
    "droppedAtLeast",
    "leftOut",
    "leftOutAtLeast",
    "leftOutAtMost",
)
OF_CURVE = ("rows", "events", "median", "medianAtLeast", "medianLow", "medianHigh")
FIT = ("logLikelihood", "aic", "rSquared", "auc", "aucMaxError", "concordance", "concordanceMaxError")
MATRICES = (".correlations", ".covariance")
ALL = "(all)"
MISSING = "(missing)"


def frames(result: Json) -> dict[str, Any]:
    """Returns the tables by name, like ``glm`` and ``describe.levels``. A second step of a kind is ``glm2``.

    A frame's ``attrs`` have the numbers of silos and rows behind it.
    """
    import pandas as pd  # an extra

    tables = {}
    kinds = []
    for step in result["steps"]:
        kind = step["step"]
        kinds.append(kind)
        name = kind + (str(kinds.count(kind)) if kinds.count(kind) > 1 else "")
        for suffix, index, records in () if "failed" in step else PARTS[kind](step):
            if records:
                frame = pd.DataFrame(records)
                # Counts stay integers even if some are missing. A matrix's columns have the user's names.
                counts = [
                    column
                    for column in frame
                    if column in COUNTS and column not in index and not suffix.endswith(MATRICES)
                ]
                frame = frame.astype(dict.fromkeys(counts, "Int64")).set_index(index)
                source = step["cox"] if suffix.startswith(".cox") else step
                frame.attrs = {key: source[key] for key in BASIS if key in source}
                tables[name + suffix] = frame
    return tables


def _describe(step: Json) -> Iterator[Part]:
    groups = [ALL, *(str(entry["level"]) for entry in step.get("groups", ()))]
    summaries = []
    levels = []
    percentiles = []
    bins = []
    for column in step["columns"]:
        for group, summary in zip(groups, [column["all"] or {}, *column.get("groups", ())], strict=False):
            keys = {"column": column["name"], "group": group}
            values = {key: summary.get(key) for key in ("count", "missing", "mean", "std")}
            values |= {f"{entry['percent']:g}%": entry["value"] for entry in summary.get("percentiles", ())}
            summaries.append(keys | {"silos": column["silos"]} | values)
            counted = zip(column.get("levels", ()), summary.get("counts", ()), strict=False)
            records = [keys | {"level": str(level), "count": count} for level, count in counted]
            for record, share in zip(records, summary.get("shares", ()), strict=False):
                record["share"] = share
            levels += records
            percentiles += [keys | entry for entry in summary.get("percentiles", ())]
            bins += [keys | entry for entry in summary.get("histogram", ())]
    yield "", ["column", "group"], summaries
    yield ".levels", ["column", "group", "level"], levels
    yield ".percentiles", ["column", "group", "percent"], percentiles
    compared = [column for column in step["columns"] if "smd" in column]
    yield (
        ".comparisons",
        ["column"],
        [{"column": column["name"], "smd": column["smd"]} | (column.get("test") or {}) for column in compared],
    )
    yield from _by_silo(step)
    yield ".histograms", ["column", "group"], bins
    yield (
        ".crosstabs",
        ["table", "row", "column"],
        [cell for crosstab in step["crosstabs"] for cell in _cells(crosstab)],
    )
    correlations = step.get("correlations")
    if correlations:
        names = correlations["columns"]
        lines = zip(names, correlations["values"], strict=True)
        yield ".correlations", [""], [{"": name} | dict(zip(names, row, strict=True)) for name, row in lines]


def _cells(crosstab: Json) -> Iterator[dict[str, Any]]:
    table = f"{crosstab['rows']} by {crosstab['columns']}"
    for row, counts in zip([*crosstab["rowLevels"], MISSING], crosstab["counts"] or (), strict=False):
        for column, count in zip([*crosstab["columnLevels"], MISSING], counts, strict=True):
            yield {"table": table, "row": str(row), "column": str(column), "count": count}


def _model(model: Json, prefix: str = "") -> Iterator[Part]:
    yield prefix, ["term"], model["coefficients"]
    yield f"{prefix}.fit", ["measure"], [{"measure": key, "value": model[key]} for key in FIT if key in model]
    yield f"{prefix}.jointTests", ["term", "hypothesis"], model.get("jointTests", [])
    yield f"{prefix}.proportionalHazards", ["term"], model.get("proportionalHazards", [])
    yield from _by_silo(model, prefix)
    splines = model.get("splines", ())
    effects = [{"reference": spline["reference"]} | knot for spline in splines for knot in spline["effects"]]
    yield f"{prefix}.splines", ["term", "at"], effects
    names = [row["term"] for row in model["coefficients"]]
    lines = zip(names, model.get("covariance") or (), strict=False)
    yield f"{prefix}.covariance", [""], [{"": name} | dict(zip(names, row, strict=True)) for name, row in lines]


def _by_silo(result: Json, prefix: str = "") -> Iterator[Part]:
    entries = result.get("bySilo", ())
    estimates = [{"term": entry["term"]} | row for entry in entries for row in entry["silos"]]
    yield f"{prefix}.bySilo", ["term", "silo"], estimates
    measures = [{"term": entry["term"]} | entry["heterogeneity"] for entry in entries if entry["heterogeneity"]]
    yield f"{prefix}.heterogeneity", ["term"], measures


def _survival(step: Json) -> Iterator[Part]:
    summaries = []
    points = []
    times = []
    for curve in step["curves"]:
        group = {"group": ALL if curve["level"] is None else str(curve["level"])}
        summaries.append(group | {key: curve[key] for key in OF_CURVE if key in curve})
        points += [group | point for point in curve["points"]]
        times += [group | entry for entry in curve.get("times", ())]
    yield "", ["group"], summaries
    yield ".curves", ["group", "time"], points
    yield ".times", ["group", "time"], times
    yield ".logRank", ["by"], [{"by": step["by"]} | step["logRank"]] if step["logRank"] else []
    yield from _model(step["cox"], ".cox") if step["cox"] else ()


def _trees(step: Json) -> Iterator[Part]:
    curve = {key: step["curve"][key] for key in ("train", "heldOut") if step["curve"][key]}
    yield "", ["feature"], step["importances"]
    losses = [dict(zip(curve, pair, strict=True)) for pair in zip(*curve.values(), strict=True)]
    yield ".curve", ["trees"], [{"trees": number} | loss for number, loss in enumerate(losses, 1)]


PARTS: dict[str, Callable[[Json], Iterator[Part]]] = {
    "describe": _describe,
    "glm": _model,
    "survival": _survival,
    "trees": _trees,
}
