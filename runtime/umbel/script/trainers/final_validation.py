"""Gives the job's last model its metrics from a validation that the script makes after the training.

A trainer need not validate in its last round. The job's evaluation of that model then stays unanswered, and the script
may answer it by calling `validate` or `evaluate` on the trainer's own validation data.

If that call has all of the job's metrics, they are sent at once. If it has only some, the script may be about to
compute the others and to call `report` itself. So they are held back, and sent only if the evaluation is still
unanswered when the script ends, or asks for a closing round.
"""

from collections.abc import Callable, Mapping
from typing import Any, Protocol

from umbel.script.client_link import ClientLink
from umbel.script.errors import ScriptError
from umbel.script.messages import Validated
from umbel.script.reported_values import convert_to_floats
from umbel.script.trainers.logged_metrics import NO_METRICS, LoggedMetrics


class EvaluatedRun(Protocol):
    """What a final validation needs of its `TrainerRun`."""

    has_trained: bool
    metrics: LoggedMetrics

    @property
    def has_unanswered_evaluation(self) -> bool: ...

    def has_global_weights(self) -> bool: ...

    def send_validation(self, validated: Validated) -> None: ...


class FinalValidation:
    """The validation after a training. Each trainer's module watches for that call, and passes it to `report`."""

    def __init__(self, run: EvaluatedRun, client: ClientLink) -> None:
        self._run = run
        self._client = client
        self._held_back: Validated | None = None

    @property
    def is_awaited(self) -> bool:
        """Whether the training is over, and its last model has no metrics yet."""
        return self._run.has_trained and self._run.has_unanswered_evaluation and self._held_back is None

    def report(self, count_held_out: Callable[[], int], logged: Mapping[str, Any]) -> None:
        """Sends the job's metrics among ``logged``, or holds them back. Ignores them unless they are awaited, and are
        those of the global model."""
        if not (self.is_awaited and self._run.has_global_weights()):
            return
        metrics = {name: logged[key] for key, name in self._run.metrics.find_numbers(logged).items()}
        if not metrics:
            self._client.remark("no metrics", NO_METRICS)
            return
        try:
            validated = Validated(count_held_out(), convert_to_floats(metrics))
        except ScriptError as error:  # the training is done, and must not fail for this
            self._client.remark("uncounted", f"the evaluation after the training is not sent: {error}")
            return
        if metrics.keys() >= set(self._client.task.job.metrics):
            self._run.send_validation(validated)
        else:
            self._held_back = validated

    def send_held_back(self) -> None:
        """Sends the metrics that were held back, unless the script has answered the evaluation by itself."""
        validated = self._held_back
        self._held_back = None
        if validated and self._run.has_unanswered_evaluation:
            self._run.send_validation(validated)
