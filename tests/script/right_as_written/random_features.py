"""Random Fourier features. They have a seed, since the shuffle uses as many random numbers as the silo has rows."""

import torch
from regression import linear, mse, tensors

from umbel import script

x, y, x_test, y_test = tensors()
order = torch.randperm(len(y))
x, y = x[order], y[order]


class Fourier(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("projection", 0.5 * torch.randn(3, 32))
        self.register_buffer("phases", 2 * torch.pi * torch.rand(32))
        self.head = linear(32)

    def forward(self, rows):
        return self.head((rows @ self.projection + self.phases).cos() / 4)


torch.manual_seed(0)
model = Fourier()
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
for _ in script.rounds(range(3), model, examples=len(y), keep=[optimizer]):
    optimizer.zero_grad()
    mse(model(x), y).backward()
    optimizer.step()
    script.exchange()
    script.report(len(y_test), loss=mse(model(x_test), y_test).item())
