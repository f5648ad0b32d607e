"""The result as pandas DataFrames. Levels are text, and what is suppressed is missing."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from umbel.report.analysis.wording import Json

Records = list[dict[str, Any]]
Part = tuple[str, list[str], Records]  # the end of a frame's name, its index, its rows

COUNTS = ("count", "missing", "silos", "rows", "events", "atRisk", "splits")
BASIS = ("silos", "rows", "rowsAtLeast", "dropped", "droppedAtLeast", "leftOut", "leftOutAtLeast")
ALL, MISSING = "(all)", "(missing)"


def frames(result: Json) -> dict[str, Any]:
    """Names are like ``glm`` and ``describe.levels``; a second step of a kind is ``glm2``. A frame's ``attrs`` have the
    silos and rows behind it."""
    import pandas as pd  # an extra

    found, kinds = {}, []
    for step in result["steps"]:
        kinds.append(kind := step["step"])
        name = kind + str(kinds.count(kind)) * (kinds.count(kind) > 1)
        for suffix, index, records in () if "failed" in step else PARTS[kind](step):
            if records:
                frame = pd.DataFrame(records)
                counts = [it for it in frame if it in COUNTS and it not in index and suffix != ".correlations"]
                frame = frame.astype(dict.fromkeys(counts, "Int64")).set_index(index)
                behind = step["cox"] if suffix == ".cox" else step
                frame.attrs = {key: behind[key] for key in BASIS if key in behind}
                found[name + suffix] = frame
    return found


def _describe(step: Json) -> Iterator[Part]:
    groups = [ALL, *(str(it["level"]) for it in step.get("groups", ()))]
    summaries, levels, percentiles, bins = [], [], [], []
    for column in step["columns"]:
        for group, it in zip(groups, [column["all"] or {}, *column.get("groups", ())], strict=False):
            place = {"column": column["name"], "group": group}
            values = {key: it.get(key) for key in ("count", "missing", "mean", "std")}
            values |= {f"{own['percent']:g}%": own["value"] for own in it.get("percentiles", ())}
            summaries.append(place | {"silos": column["silos"]} | values)
            counted = zip(column.get("levels", ()), it.get("counts", ()), strict=False)
            levels += [place | {"level": str(level), "count": count} for level, count in counted]
            percentiles += [place | own for own in it.get("percentiles", ())]
            bins += [place | own for own in it.get("histogram", ())]
    yield "", ["column", "group"], summaries
    yield ".levels", ["column", "group", "level"], levels
    yield ".percentiles", ["column", "group", "percent"], percentiles
    yield ".histograms", ["column", "group"], bins
    yield ".crosstabs", ["table", "row", "column"], [cell for it in step["crosstabs"] for cell in _cells(it)]
    if found := step.get("correlations"):
        names = found["columns"]
        lines = zip(names, found["values"], strict=True)
        yield ".correlations", [""], [{"": name} | dict(zip(names, row, strict=True)) for name, row in lines]


def _cells(crosstab: Json) -> Iterator[dict[str, Any]]:
    table = f"{crosstab['rows']} by {crosstab['columns']}"
    for row, counts in zip([*crosstab["rowLevels"], MISSING], crosstab["counts"] or (), strict=False):
        for column, count in zip([*crosstab["columnLevels"], MISSING], counts, strict=True):
            yield {"table": table, "row": str(row), "column": str(column), "count": count}


def _glm(step: Json) -> Iterator[Part]:
    yield "", ["term"], step["coefficients"]


def _survival(step: Json) -> Iterator[Part]:
    curves = [(ALL if it["level"] is None else str(it["level"]), it) for it in step["curves"]]
    yield "", ["group"], [{"group": at} | {key: it[key] for key in ("rows", "events", "median")} for at, it in curves]
    yield ".curves", ["group", "time"], [{"group": at} | point for at, it in curves for point in it["points"]]
    yield ".logRank", ["by"], [{"by": step["by"]} | step["logRank"]] if step["logRank"] else []
    yield ".cox", ["term"], step["cox"]["coefficients"] if step["cox"] else []


def _trees(step: Json) -> Iterator[Part]:
    curve = {key: step["curve"][key] for key in ("train", "heldOut") if step["curve"][key]}
    yield "", ["feature"], step["importances"]
    losses = [dict(zip(curve, it, strict=True)) for it in zip(*curve.values(), strict=True)]
    yield ".curve", ["trees"], [{"trees": number} | it for number, it in enumerate(losses, 1)]


PARTS = {"describe": _describe, "glm": _glm, "survival": _survival, "trees": _trees}
