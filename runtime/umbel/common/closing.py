"""What a script and the server agree on for a closing round, which `umbel.rounds.scripts` explains."""

# In place of the number of the best round. A script that does not know it sends 0.
LOST_BEST = -1  # the silo has lost the best weights
NO_GLOBAL_MODEL = -2  # the weights are of another kind, such as an average
