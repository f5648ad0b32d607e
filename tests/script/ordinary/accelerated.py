"""accelerate wraps the optimizer, the scheduler and the loader, and accumulates the gradients of two batches."""

import torch
from accelerate import Accelerator
from accelerate.utils import set_seed
from silo_data import die_if_marked, load_splits
from torch.nn.functional import mse_loss
from torch.utils.data import DataLoader

from umbel import script

accelerator = Accelerator(cpu=True, gradient_accumulation_steps=2)
set_seed(0)
train, val, _ = load_splits()
model = torch.nn.Linear(3, 1)
optimizer = torch.optim.AdamW(model.parameters(), lr=0.1)
scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 1 / (1 + step))
model, optimizer, loader, scheduler = accelerator.prepare(model, optimizer, DataLoader(train, batch_size=8), scheduler)

for epoch in script.rounds(range(4), model, examples=len(train)):
    for inputs, targets in loader:
        with accelerator.accumulate(model):
            accelerator.backward(mse_loss(model(inputs), targets))
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
        die_if_marked(epoch)
    script.exchange()
    with torch.no_grad():
        script.report(len(val), loss=mse_loss(model(val.tensors[0]), val.tensors[1]))
