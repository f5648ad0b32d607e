"""The state of a PyTorch script: optimizers, schedulers, loss scales and declared objects.

Start with `script_state`.
"""
