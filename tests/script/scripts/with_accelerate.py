"""A loop with accelerate, and with accumulated gradients."""

import sys
from pathlib import Path

import numpy as np
import torch
from accelerate import Accelerator

from umbel import script

torch.manual_seed(0)
train, held_out = torch.from_numpy(np.load(Path(sys.argv[1], "rows.npy"))).float().chunk(2)
accelerator = Accelerator(cpu=True, gradient_accumulation_steps=2)
model = torch.nn.Linear(3, 1)
optimizer = torch.optim.Adam(model.parameters(), 0.1)
scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9)
loader = torch.utils.data.DataLoader(train, 8, shuffle=True)
model, optimizer, scheduler, loader = accelerator.prepare(model, optimizer, scheduler, loader)
for _ in script.rounds(range(2), model, examples=len(train)):
    for batch in loader:
        with accelerator.accumulate(model):
            accelerator.backward((model(batch[:, :3]) - batch[:, 3:]).square().mean())
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
    script.exchange()
    loss = (model(held_out[:, :3]) - held_out[:, 3:]).square().mean().item()
    script.report(len(held_out), loss=loss)
np.savez("result.npz", loss=loss, **model.state_dict())
