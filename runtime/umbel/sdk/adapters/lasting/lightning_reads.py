"""Gives a notice when a script reads something that a new Lightning trainer lacks: earlier metrics, or its counters.

Neither is filled in. Earlier metrics would reach the callbacks that act within a round. With the training's counters,
a validation hook that acts in one epoch would act a second time when Umbel evaluates the global model.
"""

from __future__ import annotations

import contextlib
from collections import OrderedDict
from collections.abc import Iterator
from functools import cache
from typing import Any

from umbel.sdk.adapters.lasting.trainer_state import TrainerPart
from umbel.sdk.context import Context
from umbel.sdk.reported_metrics import Remark

COUNTERS = ("current_epoch", "global_step")


class WatchedMetrics(dict[str, Any]):
    """A trainer's ``callback_metrics`` that records the names that were looked up in vain."""

    missed: frozenset[str] = frozenset()

    def __contains__(self, name: Any) -> bool:
        if not (found := super().__contains__(name)):
            self.missed |= {name}
        return found

    def __missing__(self, name: str) -> Any:
        self.missed |= {name}
        raise KeyError(_missing_metric(name).text)

    def get(self, name: str, default: Any = None) -> Any:
        return self[name] if name in self else default  # noqa: SIM401

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy, such as one in a checkpoint, needs no Umbel and can be loaded with ``weights_only``."""
        return OrderedDict, (list(self.items()),)


class EarlierMetrics(TrainerPart):
    """The metrics that a plain script would still have from the last epoch."""

    def __init__(self, trainer: Any, state: dict[str, Any], ctx: Context) -> None:
        super().__init__("metrics", state, ctx)
        self._connector, self._metrics = trainer._logger_connector, WatchedMetrics()

    def restore(self) -> None:
        if self._ctx.round > 1:
            self._connector._callback_metrics = self._metrics = WatchedMetrics(self._connector._callback_metrics)

    def _entry(self) -> dict[Any, Any]:
        if names := self._metrics.missed and self._metrics.missed.intersection(self._connector.callback_metrics):
            self._tell(_missing_metric(min(names)))
        return {}


def _missing_metric(name: str) -> Remark:
    return Remark(
        "earlier metric",
        f"trainer.callback_metrics lacks {name!r} until this round logs it; if the training depends on the last "
        f"epoch's value, write `self.last = float(self.trainer.callback_metrics[{name!r}])` in `on_train_epoch_end`",
    )


@contextlib.contextmanager
def noticing_counters(trainer: Any, notices: set[Remark]) -> Iterator[None]:
    """Adds a notice for each counter that a step or hook of the evaluation reads as 0."""
    kind: type = type(trainer)
    trainer._umbel_notices, trainer.__class__ = notices, _watching_counters(kind)
    try:
        yield
    finally:
        trainer.__class__ = kind
        del trainer._umbel_notices


@cache
def _watching_counters(kind: type) -> type:
    def watched(name: str) -> property:
        notice = Remark(
            f"{name} in evaluation",
            f"{name} is 0 when Umbel evaluates the global model; if a metric depends on it, write `self.trained = 0` "
            f"in `__init__` and `self.trained = self.{name}` in `on_train_batch_end`, and read that instead",
        )

        def read(trainer: Any) -> Any:
            value = getattr(kind, name).__get__(trainer)
            if not value and getattr(trainer.lightning_module, "_current_fx_name", None):  # the running hook
                trainer._umbel_notices.add(notice)
            return value

        return property(read)

    return type(kind.__name__, (kind,), {name: watched(name) for name in COUNTERS})
