"""Receives, in a silo, the results of earlier analysis steps that come with a question.

A silo cannot check that a result is true. But it accepts only one value for each, for the whole job. A hub that could
vary the mean in a filter `age > mean` would otherwise get the sums of any range of ages, however narrow.
"""

import hashlib
import json
from collections.abc import Mapping
from typing import Any

import numpy as np

from umbel.analytics.models.prediction import build_predictor
from umbel.analytics.rows import analysis_of, check_array
from umbel.common.files import exists, write_private
from umbel.manifest.earlier_steps import all_results
from umbel.manifest.expressions import EarlierResult
from umbel.sdk.questions import QuestionContext, Refusal, question, questions_of
from umbel.tables.later_columns import KnownResult
from umbel.tables.table import table_of


class ResultQuestions:
    """The question that brings the results of earlier steps."""

    @question
    def with_results(
        self, ctx: QuestionContext, *, results: Mapping[str, Any], name: str, payload: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Answers the question ``name``, whose columns may use ``results``."""
        if name not in questions_of(self):
            raise Refusal("UnknownQuestion")
        approved = {str(result): result for result in all_results(analysis_of(ctx))}
        if not approved or results.keys() - approved.keys():
            raise Refusal("NotApproved", "the analysis does not use these results")
        known = table_of(ctx).later.known
        for text, result in approved.items():
            if text in results:
                _check_unchanged(ctx, result, results[text])
                if result not in known:
                    known[result] = _to_known_result(ctx, result, results[text])
        return dict(getattr(self, name)(ctx, **payload))


def _to_known_result(ctx: QuestionContext, result: EarlierResult, value: Any) -> KnownResult:
    if result.function == "predict":
        return build_predictor(ctx, analysis_of(ctx).named_steps[result.step], value)
    number = check_array(np.array(value, np.float64), ())
    return KnownResult((), lambda _, rows: np.full(rows, number))


def _check_unchanged(ctx: QuestionContext, result: EarlierResult, value: Any) -> None:
    """Checks that the result has the value that it first had in this job, also before a restart.

    Raises:
        Refusal: The value has changed.
    """
    received = json.dumps(value, sort_keys=True)
    if result not in ctx.cache:
        first = received
        if ctx.state_dir:
            # The file keeps the first value across restarts.
            key = hashlib.sha256(json.dumps([ctx.analysis, str(result)], sort_keys=True).encode()).hexdigest()
            file = ctx.state_dir / f"result-{key[:32]}"
            if not exists(file):
                write_private(file, received.encode())
            first = file.read_text()
        ctx.cache[result] = first
    if ctx.cache[result] != received:
        raise Refusal("ResultChanged", f"{result} had a different value earlier; start a new job")
