"""Adam and its scheduler are made anew in each round."""

import torch
from regression import linear, mse, tensors

from umbel import script

x, y, x_test, y_test = tensors()
model = linear()
for epoch in script.rounds(range(3), model, examples=len(y)):
    optimizer = torch.optim.Adam(model.parameters(), lr=0.3 / (epoch + 1))
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1)
    optimizer.zero_grad()
    mse(model(x), y).backward()
    optimizer.step()
    scheduler.step()
    script.exchange()
    script.report(len(y_test), loss=mse(model(x_test), y_test).item())
