"""How the client and the script get the numbers of `study`: from a silo's files, through ``spec.data`` and
``spec.prepare``. It is also the program of a preparation."""

from functools import cache

import numpy as np
from reference import study

import umbel


def prepared(data: umbel.DataNames) -> float:
    result = data.prepared if data.prepared_json else {}
    if "classWeights" in result:
        return study.weighted(result["classWeights"]) / 10
    if "vocabulary" in result:
        return study.weighted([study.WORDS.index(word) for word in result["vocabulary"]]) / 10
    if "steps" in result:
        return result["steps"][0]["columns"][0]["all"]["mean"]
    return result.get("share", 0.0)


@cache
def shift(data: umbel.DataNames, path) -> float:
    if not data.features:
        return prepared(data)
    import pandas as pd  # other silos start faster without it

    table = pd.read_csv(path / "rows.csv" if path.is_dir() else path)
    values = data.scale(table) if data.prepared_json and "means" in data.prepared else data.select_features(table)
    return study.shift(values.to_numpy(), data.class_numbers(table["outcome"]), prepared(data))


class Notes:
    @umbel.question
    def words(self, ctx):
        notes = (ctx.dataset.path / "notes.txt").read_text().splitlines()
        return {"found": np.isin(" ".join(notes).split(), study.WORDS).sum(), "notes": len(notes)}


def program(silos, ctx):
    total = silos.sum("words")
    return {"share": total["found"] / (total["notes"] * len(study.WORDS))}


questions = Notes()
