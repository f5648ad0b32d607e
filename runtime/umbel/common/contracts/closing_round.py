"""What a script and the server agree on for a closing round, which `umbel.rounds.scripts` explains."""

from typing import NamedTuple

# In place of the number of the best round. A script that does not know it sends 0.
LOST_BEST = -1  # the silo has lost the best weights
NO_GLOBAL_MODEL = -2  # the weights are of another kind, such as an average


class ClosingUpdate(NamedTuple):
    """Describes the weights that a script sends after its loop.

    Attributes:
        best_round: The round whose global model they are, if all silos have to end with the same one.
        by_trainer: Whether a trainer has loaded the weights by itself.
        restored_round: The round whose global model they are, if the silos' weights may be meant to differ.
        unasked: Whether Umbel has begun the closing round without a request of the script.
    """

    best_round: int = 0
    by_trainer: bool = False
    restored_round: int = 0
    unasked: bool = False

    def under_masks(self) -> ClosingUpdate:
        """Returns what may leave a silo under secure aggregation.

        A trainer chooses its best round by pooled metrics. A script that loads a checkpoint itself may have chosen it
        by its own rows, so it tells only that it has lost the weights.
        """
        is_public = self.by_trainer or self.best_round == LOST_BEST
        return ClosingUpdate(self.best_round if is_public else 0, by_trainer=self.by_trainer, unasked=self.unasked)
