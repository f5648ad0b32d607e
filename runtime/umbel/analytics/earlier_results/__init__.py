"""Lets a step use the results of earlier steps: a mean, a standard deviation, or a model's prediction.

Start with `sending`.

The server uses only published results, so a silo learns nothing that a reader of the result does
not. `sending` attaches them to every later question, because a silo may have restarted since the last one. `receiving`
gives them to the silo's table, which can then compute the columns that use them.
"""
