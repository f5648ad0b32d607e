"""One run of a script in a test silo, which validates each model and never trains.

The script is the same as in the other silos. For each model it goes through the item that ends that round, so that a
script that validates every fifth epoch does so here too. `steps` yields no batch, and `exchange` sends nothing.
"""

import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from umbel.common.contracts import failure_codes
from umbel.script.loop_run import LoopRun, weights_of
from umbel.script.messages import Nothing
from umbel.script.run import Epoch
from umbel.sdk.api import WrongResult
from umbel.sdk.loaders import length_of


class EvaluatingRun(LoopRun):
    """The `LoopRun` of a silo with the role Evaluate."""

    is_test_silo = True

    def rounds[T](self, items: Iterable[T], model: Any, examples: int, keep: Sequence[Any], every: int) -> Iterator[T]:
        if self.started:
            raise WrongResult(failure_codes.SECOND_LOOP)
        self._keep = keep
        self._start(weights_of(model, send_frozen=self.send_frozen), examples)
        client = self._client
        length = length_of(items)
        numbered = enumerate(items, 1)
        number, item = next(numbered, (0, None))  # 0 if there are no items
        with self._in_loop():
            while number and self._has_model_to_test:
                # With every=5, the model of round 3 belongs to item 15. A job without rounds evaluates a finished
                # model as round 0, which belongs to the last item.
                target = client.task.round * every or length or 1
                # Advance to that item. If the items run out first, their last one is yielded again.
                for later in itertools.islice(numbered, max(0, target - number)):
                    number, item = later
                self._epoch = Epoch.TRAINING
                yield item  # type: ignore[misc]  # it is None only if there are no items
                self._reject_second_report()
                self._decline_unless_reported()
            if client.task.kind == "finish" or self._closing_answer is not None:
                self._model.load()

    def may_only_report(self) -> bool:
        return not self.started

    def _decline_unless_reported(self) -> None:
        if self._epoch is not Epoch.REPORTED:
            self._answer_evaluations(Nothing())

    def steps[T](self, loader: Iterable[T]) -> Iterator[T]:
        self._require_loop("steps")
        return iter(())

    def exchange(self, metrics: Mapping[str, Any]) -> bool:
        if self._has_left_loop():
            self._follow_evaluated_copy()
            self._close_as_test_silo()
            self._take_closing_model()
        else:
            self._require_loop("exchange")
            self._epoch = Epoch.EXCHANGED
            self._model.load()
        return True

    def _check_frozen_at_break(self) -> None:
        """A test silo sends no weights."""
