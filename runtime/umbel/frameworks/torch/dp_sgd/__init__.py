"""DP-SGD (Abadi et al. 2016, arXiv 1607.00133) for PyTorch, in two ways. Start with `training`.

A `federate_loss` client declares the loss of one example, and Umbel runs the loop: see `declared_training`,
`units` and `clipped_gradients`. The bound on one example's effect then holds by construction.

A `federate` client keeps its own loop. It gets Poisson batches, and its `backward` leaves a clipped and noised
gradient in ``.grad``: see `training`, `batches` and `per_example_hooks`. The bound then needs a loss that does not mix
examples, which `probe` tests.

In both cases the model is evaluated on one example at a time, by `common.by_example`.
"""
