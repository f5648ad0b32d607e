"""One run of a script that calls only `report`, in an evaluation job.

The script measures its own models before its silo joins the job, and then waits in `report` for the evaluation.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from umbel.script.errors import ScriptError
from umbel.script.evaluating_run import EvaluatingRun
from umbel.script.messages import Validated
from umbel.script.reported_values import convert_to_floats
from umbel.script.weights import TreeWeights
from umbel.tensors.placeholder import make_placeholder


class ReportOnlyRun(EvaluatingRun):
    """The run that takes over when `report` is a script's first call."""

    def report(self, examples: int, metrics: Mapping[str, Any]) -> dict[str, float]:
        if self.started:
            raise ScriptError("`report` is called twice, and only the first call counts; pass all metrics in one call")
        validated = Validated(examples, convert_to_floats(metrics))
        self._start(TreeWeights(make_placeholder()), examples, reported=validated)
        self._check_metrics("report", metrics)
        while self._client.task.kind == "evaluate":  # again after a restart of the server
            self._client.answer(validated)
        return self._get_published(metrics)

    def rounds[T](self, items: Iterable[T], model: Any, examples: int, keep: Sequence[Any], every: int) -> Iterator[T]:
        raise ScriptError("`report` was called before the loop over `rounds`; move it inside")
