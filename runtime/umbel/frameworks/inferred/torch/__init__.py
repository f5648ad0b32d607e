"""The state of a PyTorch script: optimizers, schedulers, loss scales and declared objects. Begin at `script_state`."""
