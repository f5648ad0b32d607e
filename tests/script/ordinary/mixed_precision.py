"""Automatic mixed precision with a one-cycle schedule. The scaler's first steps overflow, and are skipped."""

import torch
from silo_data import die_if_marked, load_splits
from torch import nn
from torch.utils.data import DataLoader

from umbel import script

EPOCHS = 4
torch.manual_seed(0)
train, val, _ = load_splits()
loader = DataLoader(train, batch_size=8)
model = nn.Sequential(nn.Linear(3, 4), nn.Tanh(), nn.Linear(4, 1))
criterion = nn.MSELoss()
optimizer = torch.optim.AdamW(model.parameters())
scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.05, epochs=EPOCHS, steps_per_epoch=len(loader))
scaler = torch.amp.GradScaler("cpu")

for epoch in script.rounds(range(EPOCHS), model, examples=len(train)):
    for inputs, targets in loader:
        optimizer.zero_grad()
        with torch.autocast("cpu", dtype=torch.float16):
            loss = criterion(model(inputs), targets)
        scaler.scale(loss).backward()
        scaler.step(optimizer)
        scaler.update()
        scheduler.step()
        die_if_marked(epoch)
    script.exchange()
    with torch.no_grad():
        script.report(len(val), loss=criterion(model(val.tensors[0]), val.tensors[1]))
