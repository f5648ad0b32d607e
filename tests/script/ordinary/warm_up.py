"""A linear warm-up and then a cosine, with accumulated and clipped gradients, and no decay of the biases."""

import torch
from silo_data import die_if_marked, load_splits
from torch import nn
from torch.optim.lr_scheduler import CosineAnnealingLR, LinearLR, SequentialLR
from torch.utils.data import DataLoader

from umbel import script

torch.manual_seed(0)
train, val, _ = load_splits()
model = nn.Sequential(nn.Linear(3, 4), nn.Tanh(), nn.Linear(4, 1))
criterion = nn.MSELoss()
weights = [parameter for parameter in model.parameters() if parameter.ndim > 1]
biases = [parameter for parameter in model.parameters() if parameter.ndim == 1]
optimizer = torch.optim.AdamW([{"params": weights}, {"params": biases, "weight_decay": 0}], lr=0.1)
phases = [LinearLR(optimizer, start_factor=0.25, total_iters=3), CosineAnnealingLR(optimizer, T_max=3)]
scheduler = SequentialLR(optimizer, phases, milestones=[3])

for epoch in script.rounds(range(6), model, examples=len(train)):
    for step, (inputs, targets) in enumerate(DataLoader(train, batch_size=8), 1):
        (criterion(model(inputs), targets) / 2).backward()
        die_if_marked(epoch)
        if step % 2 == 0:
            nn.utils.clip_grad_norm_(model.parameters(), 1.0)
            optimizer.step()
            optimizer.zero_grad()
    scheduler.step()
    script.exchange()
    with torch.no_grad():
        script.report(len(val), loss=criterion(model(val.tensors[0]), val.tensors[1]))
