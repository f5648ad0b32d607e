"""Infers what a script keeps from epoch to epoch outside its model, and carries it from round to round.

`federate` calls ``train`` anew in each round, so it has to find this state itself. This folder is frozen: mend a bug in
what it does, but teach it no new case. Only `federate` imports it.

Begin at `torch.script_state`.
"""
