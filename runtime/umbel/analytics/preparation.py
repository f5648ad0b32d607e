"""The usual preparations of a training, which need no code: scaling, class counts, and the choice of a vocabulary.

`program` runs at the server and `app` in each silo, as for any program. A silo takes what it reads from the
``spec.prepare`` and ``spec.data`` that it has approved, and never from a question.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from umbel.manifest.fields.prepare import Prepare
from umbel.manifest.merging import PREPARATION_KEY
from umbel.manifest.preparation import settings_in
from umbel.sdk.data_names import names_in
from umbel.sdk.questions import ProgramContext, ProgramError, QuestionContext, Refusal, Silos, question

if TYPE_CHECKING:
    from umbel.analytics.headcount import Headcount
    from umbel.tables.table import Table

LABEL = "label"


class PreparationQuestions:
    """The sums over one silo's training examples."""

    @question
    def moments(self, ctx: QuestionContext, *, centers: list[float]) -> dict[str, Any]:
        """Counts each feature's values, and sums their distances from ``centers`` and the squares of these."""
        features = names_in(ctx.config).features
        table = _table(ctx)
        columns = [f"feature{number}" for number in range(len(features))]
        headcount = _headcount(len(features))
        sums = np.zeros(len(features))
        squares = np.zeros(len(features))
        for batch in table.batches_with_persons(columns):
            distances = np.column_stack([batch[name] for name in columns]) - np.asarray(centers)
            sums += np.nansum(distances, axis=0)
            squares += np.nansum(distances**2, axis=0)
            for number, name in enumerate(columns):
                headcount.add(batch, number, where=np.isfinite(batch[name]))
        counts, persons = headcount.counts
        for name, count in zip(features, persons, strict=True):
            if 0 < count < ctx.min_examples:
                fewer = "values of fewer persons" if table.settings.person else "fewer values"
                raise Refusal("TooFewRows", f"{name} has {fewer} than spec.privacy.minExamples")
        return {"counts": counts, "sums": sums, "squares": squares, "silos": counts > 0}

    @question
    def classes(self, ctx: QuestionContext) -> dict[str, Any]:
        """Counts the rows of each class."""
        return {"counts": _count_classes(ctx)[0]}

    @question
    def class_persons(self, ctx: QuestionContext) -> dict[str, Any]:
        """Counts the persons of each class."""
        return {"counts": _count_classes(ctx)[1]}

    @question
    def words(self, ctx: QuestionContext) -> dict[str, Any]:
        """Counts the lines in which each candidate occurs, so that a threshold counts examples."""
        vocabulary = _settings(ctx.config).vocabulary
        path = _path(ctx)
        indices = {word: index for index, word in enumerate(vocabulary.candidates if vocabulary else ())}
        counts = np.zeros(len(indices), np.int64)
        lines = 0
        try:
            with path.open(encoding="utf-8-sig") as file:
                for words in filter(None, map(str.split, file)):
                    lines += 1
                    counts[[indices[word] for word in indices.keys() & words]] += 1
        except (OSError, UnicodeError) as error:
            why = getattr(error, "strerror", "it is not UTF-8")
            raise Refusal("TextUnreadable", text=f"{path}: {why}; a vocabulary needs a text file") from None
        _require_enough(ctx, lines)
        return {"counts": counts}


app = PreparationQuestions()


def program(silos: Silos, ctx: ProgramContext) -> dict[str, Any]:
    settings = _settings(ctx.config)
    result = _scaling(silos, ctx) if settings.scaling else {}
    if settings.class_counts:
        result |= _class_counts(silos, ctx)
    if settings.vocabulary:
        counts = dict(zip(settings.vocabulary.candidates, silos.sum("words")["counts"].tolist(), strict=True))
        frequent = [word for word, count in counts.items() if count >= ctx.min_examples]
        ranked = sorted(frequent, key=lambda word: (-counts[word], word))
        if not ranked:
            raise ProgramError(
                f"no candidate is in spec.privacy.minExamples ({ctx.min_examples}) lines; list other candidates"
            )
        result["vocabulary"] = ranked[: settings.vocabulary.size]
    return result


def _scaling(silos: Silos, ctx: ProgramContext) -> dict[str, Any]:
    """Asks twice, because squares around zero would lose the digits of a small deviation from a large mean."""
    features = names_in(ctx.config).features
    first = silos.sum("moments", centers=[0.0] * len(features))
    for name, silos_with_values in zip(features, first["silos"], strict=True):
        if silos_with_values < ctx.min_cohort:
            fault = f"fewer than spec.privacy.minCohort ({ctx.min_cohort}) silos have values of {name!r}"
            raise ProgramError(f"{fault}; remove it from spec.data.features")
    # A trial has no thresholds, so it may lack a feature. Its mean and deviation are then 0, which scales nothing.
    centers = first["sums"] / np.maximum(first["counts"], 1)
    second = silos.sum("moments", centers=centers.tolist())
    counts = np.maximum(second["counts"], 1)
    shifts = second["sums"] / counts
    variances = np.maximum(second["squares"] / counts - shifts**2, 0.0)
    return {"means": centers + shifts, "deviations": np.sqrt(variances)}


def _class_counts(silos: Silos, ctx: ProgramContext) -> dict[str, Any]:
    counts = silos.sum("classes")["counts"]
    persons = silos.sum("class_persons")["counts"]
    for name, rows, count in zip(names_in(ctx.config).classes, counts, persons, strict=True):
        if count < ctx.min_examples:
            unit = "examples" if rows < ctx.min_examples else "persons"
            fault = f"the class {name!r} has fewer {unit} than spec.privacy.minExamples ({ctx.min_examples})"
            raise ProgramError(f"{fault}; merge it with another class, or add silos")
    weights = counts.sum() / (len(counts) * np.maximum(counts, 1))  # only a trial can lack a class
    return {"classCounts": counts, "classWeights": weights}


def _settings(config: Mapping[str, Any]) -> Prepare:
    return settings_in(config[PREPARATION_KEY])


def _path(ctx: QuestionContext) -> Path:
    if ctx.dataset.path is None:
        remedy = f"specify it with --data {ctx.dataset.name}=PATH, or in the site file"
        raise Refusal("DatasetMissing", f"the dataset {ctx.dataset.name} has no path; {remedy}")
    return ctx.dataset.path / (_settings(ctx.config).file or "")


def _require_enough(ctx: QuestionContext, count: int, *, of_persons: bool = False) -> None:
    if count < ctx.min_examples:
        raise Refusal("TooFewRows", f"fewer {'persons ' if of_persons else ''}than spec.privacy.minExamples")


def _count_classes(ctx: QuestionContext) -> NDArray[np.int64]:
    """Returns the rows of each class, and then its persons."""
    table = _table(ctx)
    by_class = _headcount(len(names_in(ctx.config).classes))
    labeled = _headcount()
    for batch in table.batches_with_persons([LABEL]):
        has_label = np.isfinite(batch[LABEL])
        by_class.add(batch, batch[LABEL], where=has_label)
        labeled.add(batch, where=has_label)
    _, persons = labeled.counts
    _require_enough(ctx, persons, of_persons=bool(table.settings.person))
    return by_class.counts


def _headcount(*shape: int) -> Headcount:
    from umbel.analytics.headcount import Headcount  # needs the extra `tables`, unlike a vocabulary

    return Headcount(*shape)


def _table(ctx: QuestionContext) -> Table:
    """Returns the silo's table, which is read once. A missing value is NaN, and a class is its number."""
    try:
        from umbel.tables.table import Table
    except ImportError as error:
        raise Refusal("ReaderMissing", f"install {error.name}, or umbel with the extra `tables`") from None
    if Table not in ctx.cache:
        settings = _settings(ctx.config)
        names = names_in(ctx.config)
        features = names.features if settings.scaling else ()
        declared: dict[str, Any] = {f"feature{number}": {"from": name} for number, name in enumerate(features)}
        if settings.class_counts:
            declared[LABEL] = {"from": settings.class_counts, "levels": list(names.classes)}
        ctx.cache[Table] = Table.open(_path(ctx), declared, ctx.table)
        ctx.cache[Table].log_warnings(ctx.dataset.name)
    table: Table = ctx.cache[Table]
    _require_enough(ctx, table.persons or table.rows, of_persons=bool(table.settings.person))
    return table
