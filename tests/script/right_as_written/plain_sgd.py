"""SGD without momentum has no state, so it is not in `keep`."""

import torch
from regression import linear, mse, tensors

from umbel import script

x, y, x_test, y_test = tensors()
model = linear()
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
for _ in script.rounds(range(3), model, examples=len(y)):
    optimizer.zero_grad()
    mse(model(x), y).backward()
    optimizer.step()
    script.exchange()
    script.report(len(y_test), loss=mse(model(x_test), y_test).item())
