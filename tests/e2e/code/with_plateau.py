"""A script whose learning rate follows the pooled loss, so that a skipped evaluation changes the model."""

import sys
import time
from pathlib import Path

import numpy as np
import problem

from umbel import script

data, epochs = sys.argv[1:]
train, held_out = problem.halves(data, script.data())
model = {"line": np.zeros(2, np.float32)}
velocity = np.zeros(2)
schedule = {"rate": 0.1}
for epoch in script.rounds(range(int(epochs)), model, examples=len(train), keep=[velocity, schedule]):
    for batch in script.steps(np.split(train, 2)):
        problem.step(model["line"], velocity, batch, schedule["rate"])
        hold = Path(data, f"..hold-{epoch + 1}")  # by which a test keeps this silo in the middle of a round
        if hold.exists():
            print("the script is held")
        while hold.exists():
            time.sleep(0.1)
    script.exchange()
    pooled = script.report(len(held_out), loss=problem.loss(model["line"], held_out))
    schedule["rate"] *= pooled["loss"] / (1 + pooled["loss"])
