"""A fixed positional encoding, and a BatchNorm that a check of the shapes has already shown the silo's rows."""

import torch
from regression import linear, mse, tensors

from umbel import script

x, y, x_test, y_test = tensors()


class Encoded(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("positions", torch.arange(3.0).sin())
        self.norm = torch.nn.BatchNorm1d(3)
        self.head = linear()

    def forward(self, rows):
        return self.head(self.norm(rows + self.positions))


model = Encoded()
assert model(x).shape == y.shape
optimizer = torch.optim.AdamW(model.parameters(), lr=0.1)
for _ in script.rounds(range(3), model, examples=len(y), keep=[optimizer]):
    model.train()
    optimizer.zero_grad()
    mse(model(x), y).backward()
    optimizer.step()
    script.exchange()
    model.eval()
    script.report(len(y_test), loss=mse(model(x_test), y_test).item())
