"""A script with a model of zeros. Its arguments are the model's megabytes, and its number of tensors."""

import sys

import numpy as np

from umbel import script

megabytes, tensors = map(int, sys.argv[1:])
model = {f"w{number}": np.zeros(megabytes * 250_000 // tensors, np.float32) for number in range(tensors)}
for _ in script.rounds(range(1), model, examples=100):
    for weights in model.values():
        weights += 0.01
