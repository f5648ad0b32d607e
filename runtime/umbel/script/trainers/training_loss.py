"""The mean loss of a trainer's steps in one round."""

from typing import Any

from umbel.script.client_link import ClientLink


class TrainingLoss:
    """Adds up tensors without reading them, so that a step does not wait for its GPU."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self._total: Any = 0.0
        self._steps = 0.0

    def add(self, loss: Any, accumulation: int = 1) -> None:
        """Adds a batch's loss, which the trainer has divided by the number of batches in its step."""
        self._total = self._total + (loss.detach().float().mean() if hasattr(loss, "detach") else loss)
        self._steps += 1 / accumulation

    def to_metrics(self, client: ClientLink) -> dict[str, float]:
        """Returns the mean over all ranks as ``loss``, or nothing if the trainer has shown no loss."""
        totals, steps = zip(*client.gather((float(self._total), self._steps)), strict=True)
        return {"loss": sum(totals) / sum(steps)} if sum(steps) else {}
