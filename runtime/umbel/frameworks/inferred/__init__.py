"""Detects training state outside a script's model, and carries it from round to round.

`federate` calls ``train`` again in each round, so it has to find this state itself. This package is frozen: fix bugs,
but add no new cases. Only `federate` imports it.

Start with `torch.script_state`.
"""
