"""BatchMemoryManager splits each batch, which has all 12 rows, in three. The script dies once, in its second epoch."""

import os
from pathlib import Path

import numpy as np
import torch
from opacus import PrivacyEngine
from opacus.utils.batch_memory_manager import BatchMemoryManager
from torch.utils.data import DataLoader, TensorDataset

from umbel import script

model, engine = torch.nn.Linear(1, 1, bias=False), PrivacyEngine(accountant="rdp")
private, optimizer, loader = engine.make_private(
    module=model,
    optimizer=torch.optim.SGD(model.parameters(), lr=0.1),
    data_loader=DataLoader(TensorDataset(torch.ones(12, 1)), batch_size=12),
    noise_multiplier=1.0,
    max_grad_norm=2.0,
)
rows_in_steps = []  # the gradient of each row is 1
for epoch in script.rounds(range(2), model, examples=12, keep=[optimizer, engine.accountant, rows_in_steps]):
    if epoch == 1 and not Path("has died").exists():
        Path("has died").touch()
        os._exit(9)
    with BatchMemoryManager(data_loader=loader, max_physical_batch_size=4, optimizer=optimizer) as parts:
        for (x,) in script.steps(parts):
            optimizer.zero_grad()
            private(x).mean().backward()
            optimizer.step()
    rows_in_steps.append(round(model.weight.summed_grad.item()))
    script.exchange()
np.savez("result.npz", rows_in_steps=rows_in_steps)
