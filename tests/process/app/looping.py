"""A script that counts its epochs. Its arguments are their number, and the epoch that has a breakpoint."""

import sys

import numpy as np

from umbel import script

model = {"count": np.zeros(1)}
for epoch in script.rounds(range(int(sys.argv[1])), model, examples=100):
    if str(epoch) in sys.argv[2:]:
        breakpoint()
    model["count"] += 1
    script.exchange()
