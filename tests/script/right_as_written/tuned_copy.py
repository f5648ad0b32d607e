"""After its loop, it fine-tunes a copy with an optimizer outside `keep`, and saves that copy in half precision."""

import copy

import numpy as np
import torch
from regression import linear, mse, tensors

from umbel import script

x, y, x_test, y_test = tensors()
model = linear()


def train(module, optimizer):
    optimizer.zero_grad()
    mse(module(x), y).backward()
    optimizer.step()


optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
for _ in script.rounds(range(3), model, examples=len(y), keep=[optimizer]):
    train(model, optimizer)
    script.exchange()
    script.report(len(y_test), loss=mse(model(x_test), y_test).item())

tuned = copy.deepcopy(model)
tuner = torch.optim.SGD(tuned.parameters(), lr=0.1, momentum=0.5)
for _ in range(60):
    train(tuned, tuner)
np.savez("result.npz", weight=tuned.half().weight.detach().numpy())
