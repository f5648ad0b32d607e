"""What a script's process is told at its start in a job with differential privacy."""

from typing import NamedTuple

from umbel.privacy.dp_sgd import DpSgd


class ScriptPrivacy(NamedTuple):
    """The terms of DP-SGD, which are the same in every round.

    Attributes:
        silo: With the job's ``seed`` and the round, it seeds the batches and noise of a simulation.
    """

    dp_sgd: DpSgd
    silo: str
    seed: int
