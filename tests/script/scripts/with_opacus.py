"""DP-SGD by Opacus on blank rows, whose gradient is zero. So the weights change by the noise alone."""

import sys

import numpy as np
import torch
from opacus import PrivacyEngine
from torch.utils.data import DataLoader, TensorDataset

from umbel import script

model = torch.nn.Linear(200, 100, bias=False)
torch.nn.init.zeros_(model.weight)
own_loader = DataLoader(TensorDataset(torch.zeros(400, 200), torch.arange(400)), batch_size=100)
private, optimizer, loader = PrivacyEngine(accountant="rdp").make_private(
    module=model,
    optimizer=torch.optim.SGD(model.parameters(), lr=1),
    data_loader=own_loader,
    noise_multiplier=2.0,
    max_grad_norm=3.0,
)
for _ in script.rounds(range(1), model, examples=400):
    x, rows = next(iter(loader))
    private(x).sum().backward()
    optimizer.step()
    np.savez("result.npz", noise=model.weight.detach().flatten(), rows=rows)
    if "--own-loader" in sys.argv:
        optimizer.zero_grad()
        private(next(iter(own_loader))[0]).sum().backward()
        optimizer.step()
    script.exchange()
