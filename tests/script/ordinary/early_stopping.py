"""Stops after three epochs without progress, and goes back to the best weights. All that is in plain variables."""

import copy

import torch
from silo_data import die_if_marked, load_splits
from torch.nn.functional import mse_loss
from torch.utils.data import DataLoader

from umbel import script

torch.manual_seed(0)
train, val, _ = load_splits()
model = torch.nn.Linear(3, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.02, momentum=0.3)
best_loss, best_weights, bad_epochs = float("inf"), None, 0

for epoch in script.rounds(range(20), model, examples=len(train)):
    for inputs, targets in DataLoader(train, batch_size=8):
        optimizer.zero_grad()
        mse_loss(model(inputs), targets).backward()
        optimizer.step()
        die_if_marked(epoch)
    script.exchange()
    with torch.no_grad():
        val_loss = script.report(len(val), loss=mse_loss(model(val.tensors[0]), val.tensors[1]))["loss"]
    if val_loss < best_loss:
        best_loss, best_weights, bad_epochs = val_loss, copy.deepcopy(model.state_dict()), 0
    else:
        bad_epochs += 1
        if bad_epochs == 3:
            break

model.load_state_dict(best_weights)
