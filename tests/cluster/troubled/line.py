"""A training script that fits a line with momentum, and stops once the pooled loss is small."""

import sys

import numpy as np

from umbel import script

x, y = np.loadtxt(sys.argv[1], delimiter=",", unpack=True)
model, velocity = {"slope": np.zeros(1)}, np.zeros(1)
for _ in script.rounds(range(20), model, examples=len(x), keep=[velocity]):
    velocity[:] = 0.25 * velocity + np.mean((model["slope"] * x - y) * x)
    model["slope"] -= velocity
    script.exchange()
    if script.report(len(x), loss=np.mean((model["slope"] * x - y) ** 2))["loss"] < 0.5:
        break
np.save("slope.npy", model["slope"])  # its working directory has to be writable
