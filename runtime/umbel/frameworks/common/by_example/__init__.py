"""Evaluation under differential privacy: every adapter calls `evaluate` on one example at a time.

Start with `counting`. A script for any framework may use torch's loaders, which `torch_loaders` splits. That module,
`persons` and `repeated_rows` need torch.
"""
