"""Counts the gradients of a round that teach the model nothing. The counts have no noise, and stay in the silo."""

import logging
from dataclasses import dataclass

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


@dataclass(slots=True)
class GradientCounts:
    """The numbers of gradients in a round. An example counts once for each batch that it is in."""

    total: int = 0
    not_finite: int = 0
    zero: int = 0

    def count(self, norms: Tensor) -> None:
        self.total += len(norms)
        self.not_finite += int((~norms.isfinite()).sum())
        self.zero += int((norms == 0).sum())

    def report(self, round_: int) -> tuple[Remark, ...]:
        """Logs how many gradients were dropped, since a remark is shown only once. Returns the remarks."""
        if not self.not_finite:
            return (ALL_ZERO,) if self.zero == self.total > 0 else ()
        text = f"{self.not_finite} of {self.total} gradients were not finite, and counted as zero"
        log.info("round %d: %s", round_, text)
        return (Remark("gradients not finite", text, failure_codes.EXAMPLES_NOT_FINITE, of_data=True),)
