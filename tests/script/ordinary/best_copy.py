"""Remembers a copy of the best module, and tests that one."""

import copy

import torch
from silo_data import die_if_marked, load_splits
from torch.nn.functional import mse_loss
from torch.utils.data import DataLoader

from umbel import script


@torch.no_grad()
def evaluate(module, dataset):
    module.eval()
    return mse_loss(module(dataset.tensors[0]), dataset.tensors[1]).item()


torch.manual_seed(0)
train, val, test = load_splits()
model = torch.nn.Linear(3, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.02, momentum=0.3)
best_loss, best = float("inf"), None

for epoch in script.rounds(range(8), model, examples=len(train)):
    model.train()
    for inputs, targets in DataLoader(train, batch_size=8):
        optimizer.zero_grad()
        mse_loss(model(inputs), targets).backward()
        optimizer.step()
        die_if_marked(epoch)
    script.exchange()
    val_loss = script.report(len(val), loss=evaluate(model, val))["loss"]
    if val_loss < best_loss:
        best_loss, best = val_loss, copy.deepcopy(model)

model = best
script.report(len(test), test_loss=evaluate(model, test))
