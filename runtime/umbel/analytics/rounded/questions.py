"""What a silo adds to rounded models and curves: the persons behind each term and each time."""

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from umbel.analytics.headcount import PERSONS, Headcount, sum_by_person
from umbel.analytics.leverage import span
from umbel.analytics.leverage.questions import ModelMatrix, check_basis
from umbel.analytics.models import glm_questions, survival_questions
from umbel.analytics.models.glm_questions import GlmSpec
from umbel.analytics.models.survey import is_complete
from umbel.analytics.rows import Batch, Floats, Step, check_array, select_batches, step_of
from umbel.analytics.suppression import Counts
from umbel.manifest.fields.analysis import Analysis, Glm, Survival
from umbel.manifest.thresholds import is_rounded, silo_minimum
from umbel.sdk.questions import QuestionContext, Refusal, question
from umbel.tables.person_numbers import PERSON
from umbel.tables.table import table_of

OUTCOMES = range(3)  # which rows are counted, by their response or event
ANY, NOT_ZERO, NOT_ONE = OUTCOMES


def check_rounded(ctx: QuestionContext) -> None:
    if not is_rounded(ctx):
        raise Refusal("NotApproved", "the analysis has no rounded results")


def used_rows(ctx: QuestionContext, headcount: Counts, takes_part: bool) -> dict[str, Any]:
    """Returns this silo's contribution to ``basis.rounded_basis``.

    Args:
        headcount: The ``Headcount`` of the kept and the dropped rows.
    """
    has_persons = takes_part and table_of(ctx).settings.person is not None
    return {"silos": takes_part, "personSilos": has_persons, "used": headcount * takes_part}


def _kept_and_dropped(
    ctx: QuestionContext, analysis: Analysis, step: Step, names: Sequence[str | None], weights: str | None
) -> Counts:
    headcount = Headcount(2)
    for batch in select_batches(ctx, analysis, step, filter(None, [*names, weights])):
        headcount.add(batch, ~is_complete(batch, weights))
    return headcount.counts


def _groups_on_grid(analysis: Analysis, step: Survival, unit: float, length: int) -> int:
    """Returns the number of curves. Raises Refusal unless the step has a grid of this unit and length."""
    if length not in range(1, survival_questions.pages_of(step, unit) * (survival_questions.MAX_INTERVALS + 1) + 2):
        raise Refusal("OffGrid", "the step's grid does not have these times")
    return len(analysis.columns[step.by].categories) if step.by else 1


class RoundedQuestions:
    """The questions about the persons in a model or a curve."""

    @question
    def model_persons(self, ctx: QuestionContext, *, step: int, means: Floats, scales: Floats) -> dict[str, Any]:
        """A `Headcount` by outcome: of all rows, of the design's cells, and of where each parameter is not 0.

        ``sides`` has it for the rows up to each parameter's mean and above it. ``powers`` has their sums of d and d²,
        where d is the distance from the mean, divided by the scale. They tell whether a side has only one value.
        """
        check_rounded(ctx)
        analysis, settings = step_of(ctx, step, Glm, Survival)
        batches: Iterator[tuple[Batch, int, Floats]]
        if isinstance(settings, Glm):
            model = GlmSpec(analysis, settings)
            design = model.design
            names = model.columns
            survey = glm_questions.survey_glm(ctx, step, model)
            batches = ((batch, rows, model.outcomes(batch)[0]) for batch, rows, _ in model.batches(ctx))
        else:
            assert isinstance(settings, Survival)
            design = survival_questions.design_of(analysis, settings)
            survey = survival_questions.survey_cox(ctx, step)
            names = [settings.time, settings.event, *design.columns]
            rows_of = survival_questions.cox_batches(ctx, analysis, settings)
            batches = ((batch, rows, batch[settings.event]) for batch, rows, _ in rows_of)
        width = len(design.parameters)
        means, scales = (check_array(values, (width,))[:, None] for values in (means, scales))
        total = Headcount(3)
        # The last cell is not the intercept's. It stays 0, so that a model without parameters has no empty arrays.
        nonzero = Headcount(3, width + 1)
        sides = Headcount(3, width + 1, 2)
        powers = np.zeros((2, width + 1, 2))
        cells = [Headcount(3, *design.shape(crossing)) for crossing in design.crossings]
        for batch, rows, response in batches if survey["silos"] else ():
            matrix = design.matrix(batch, rows)
            distances = (matrix - means) / scales
            for index in design.with_numbers:
                is_above = distances[index] > 0
                powers[:, index] += [np.bincount(is_above, distances[index] ** power, 2) for power in (1, 2)]
            for outcome, chosen in zip(OUTCOMES, (True, response != 0, response != 1), strict=True):
                total.add(batch, outcome, where=chosen)
                for headcount, crossing in zip(cells, design.crossings, strict=True):
                    headcount.add(batch, outcome, *(batch[name] for name in crossing), where=chosen)
                for index in design.with_numbers:
                    nonzero.add(batch, outcome, index, where=chosen & (matrix[index] != 0))
                    sides.add(batch, outcome, index, distances[index] > 0, where=chosen)
        answer = used_rows(
            ctx, _kept_and_dropped(ctx, analysis, settings, names, settings.weights), bool(survey["silos"])
        )
        answer |= {f"cells{number}": headcount.counts for number, headcount in enumerate(cells)}
        return answer | {"outcomes": total.counts, "nonzero": nonzero.counts, "sides": sides.counts, "powers": powers}

    @question
    def lone_persons(
        self, ctx: QuestionContext, *, step: int, view: str, centres: Floats, basis: Floats
    ) -> dict[str, Any]:
        """Counts the persons whose rows together have a leverage near 1 in some direction of the orthonormal basis."""
        check_rounded(ctx)
        matrix = ModelMatrix(ctx, step, view, centres)
        basis = check_basis(basis, matrix.width)
        if table_of(ctx).settings.person is None:
            return {"lone": 0}
        leverages = ((batch, np.square(basis @ block).sum(axis=0, keepdims=True)) for batch, block in matrix.blocks())
        # The sum of a person's leverages bounds every direction's, and all sums add up to the number of directions.
        suspects = [
            person for sums in sum_by_person(ctx, leverages) for person in np.flatnonzero(sums[0] >= span.NEAR_ONE)
        ]
        products = np.zeros((len(suspects), len(basis), len(basis)))
        for batch, block in matrix.blocks() if suspects else ():
            for total, person in zip(products, suspects, strict=True):
                values = basis @ block[:, batch[PERSON] == person]
                total += values @ values.T
        # The largest eigenvalue of a person's products is their leverage in the worst direction.
        return {"lone": sum(int(np.linalg.eigvalsh(of_person)[-1] >= span.NEAR_ONE) for of_person in products)}

    @question
    def curve_rows(self, ctx: QuestionContext, *, step: int) -> dict[str, Any]:
        check_rounded(ctx)
        analysis, settings = step_of(ctx, step, Survival)
        headcount = _kept_and_dropped(
            ctx,
            analysis,
            settings,
            [settings.time, settings.event, settings.by],
            settings.weights if settings.weighted_curves else None,
        )
        return used_rows(ctx, headcount, bool(headcount[PERSONS, 0] >= silo_minimum(ctx)))

    @question
    def curve_persons(self, ctx: QuestionContext, *, step: int, unit: float, length: int) -> dict[str, Any]:
        """Persons by group and time, rounded up: by the latest of their times, and by that of their first event."""
        takes_part = self.curve_rows(ctx, step=step)["silos"]
        analysis, settings = step_of(ctx, step, Survival)
        groups = _groups_on_grid(analysis, settings, unit, length)
        counts = np.zeros((groups, 2, length + 1), np.int64)  # the last moment has those without a row or an event
        latest, first = (np.full((groups, table_of(ctx).persons), start) for start in (-1, length))
        for batch, rows, _ in survival_questions.curve_batches(ctx, analysis, settings):
            group = batch[settings.by].astype(np.intp) if settings.by else np.zeros(rows, np.intp)
            moments = survival_questions.moments_of(batch[settings.time], unit).clip(0, length - 1).astype(np.int64)
            events = np.where(batch[settings.event] == 1, moments, length)
            if PERSON in batch:
                np.maximum.at(latest, (group, batch[PERSON].astype(np.intp)), moments)
                np.minimum.at(first, (group, batch[PERSON].astype(np.intp)), events)
            else:
                np.add.at(counts[:, 0], (group, moments), 1)
                np.add.at(counts[:, 1], (group, events), 1)
        # A person without a row in a group still has -1 or `length`, which both index the spare last moment.
        for kind, moments in enumerate((latest, first)):
            np.add.at(counts[:, kind], (np.arange(groups)[:, None], moments), 1)
        return {"counts": counts[..., :-1] * takes_part}

    @question
    def curve_weights(self, ctx: QuestionContext, *, step: int, unit: float, length: int) -> dict[str, Any]:
        """The weights and their squares by group, censoring or event, and time, and the persons' squares by group."""
        takes_part = self.curve_rows(ctx, step=step)["silos"]
        analysis, settings = step_of(ctx, step, Survival)
        if not settings.weighted_curves:
            raise Refusal("NotApproved", "the step has no weighted curves")
        groups = _groups_on_grid(analysis, settings, unit, length)
        sums, row_squares = np.zeros((2, groups, 2, length))

        def weights_by_group() -> Iterator[tuple[Batch, Floats]]:
            for batch, rows, _ in survival_questions.curve_batches(ctx, analysis, settings) if takes_part else ():
                group = batch[settings.by] if settings.by else np.zeros(rows)
                weights = survival_questions.weights_of(settings, batch)
                cell = (
                    group,
                    batch[settings.event],
                    survival_questions.moments_of(batch[settings.time], unit).clip(0, length - 1),
                )
                for total, values in (sums, weights), (row_squares, weights**2):
                    np.add.at(total, tuple(axis.astype(np.intp) for axis in cell), values)
                yield batch, weights * (np.arange(groups)[:, None] == group)

        squares = sum(
            (np.square(part).sum(axis=1) for part in sum_by_person(ctx, weights_by_group())), np.zeros(groups)
        )
        return {"weights": sums, "rowSquares": row_squares, "squares": squares}
