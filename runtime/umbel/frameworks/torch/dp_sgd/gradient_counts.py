"""Counts the gradients of a round that teach the model nothing. The counts have no noise, and stay in the silo."""

import logging
import math

from torch import Tensor

from umbel.common.contracts import failure_codes
from umbel.sdk.reported_metrics import Remark

log = logging.getLogger("umbel.client")

ALL_ZERO = Remark(
    "all gradients zero",
    "the gradient of every example in this round was zero, so the model learned nothing from this silo's data; check "
    "the loss: a loss that compares examples (Cox, contrastive, ranking) cannot be used with `federate_loss` or "
    "DP-SGD",
)


class GradientCounts:
    """The numbers of gradients in a round. An example counts once for each batch that it is in.

    The counts stay on the device of the norms until they are reported.
    """

    def __init__(self) -> None:
        self.total = 0
        self._finite: Tensor | int = 0
        self._zero: Tensor | int = 0

    @property
    def not_finite(self) -> int:
        return self.total - int(self._finite)

    def count(self, norms: Tensor) -> None:
        self.total += len(norms)
        self._finite = _add(self._finite, (norms < math.inf).sum())
        self._zero = _add(self._zero, (norms == 0).sum())

    def report(self, round_: int) -> tuple[Remark, ...]:
        """Logs how many gradients were dropped, since a remark is shown only once. Returns the remarks."""
        if not self.not_finite:
            return (ALL_ZERO,) if int(self._zero) == self.total > 0 else ()
        text = f"{self.not_finite} of {self.total} gradients were not finite, and counted as zero"
        log.info("round %d: %s", round_, text)
        return (Remark("gradients not finite", text, failure_codes.EXAMPLES_NOT_FINITE, of_data=True),)


def _add(count: Tensor | int, more: Tensor) -> Tensor:
    """A script's own loop may move its module between steps."""
    return more + (count.to(more.device) if isinstance(count, Tensor) else count)
