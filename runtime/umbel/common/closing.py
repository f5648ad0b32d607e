"""What a script and the server agree on for a closing round, which `umbel.rounds.scripts` explains."""

LOST_BEST = -1  # in place of the best round: the silo has lost the best weights
