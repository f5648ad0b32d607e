"""A script for torchrun. Its ranks share each batch, so any number of them trains the same model."""

import os
import sys
from pathlib import Path

import numpy as np
import torch
import torch.distributed as dist

from umbel import script

data = Path(sys.argv[1])
rank, size = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))
torch.manual_seed(0)
train, held_out = torch.from_numpy(np.load(data / "rows.npy")).float().chunk(2)
model = torch.nn.Sequential(torch.nn.Linear(3, 4), torch.nn.Tanh(), torch.nn.Linear(4, 1))
if size > 1:
    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(model)
optimizer = torch.optim.SGD(model.parameters(), 0.05, 0.9)
plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, factor=0.5, patience=0, threshold=0.2)


def loss_of(rows):
    share = rows.chunk(size)[rank]
    return (model(share[:, :3]) - share[:, 3:]).square().mean()


for _ in script.rounds(range(4), model, examples=len(train), keep=[optimizer, plateau]):
    for batch in script.steps(train.split(8)):
        optimizer.zero_grad()
        loss_of(batch).backward()
        optimizer.step()
    script.exchange()
    loss = loss_of(held_out).detach()
    if size > 1:
        dist.all_reduce(loss.div_(size))
    plateau.step(script.report(len(held_out), loss=loss)["loss"])
if size > 1:
    dist.destroy_process_group()
else:
    np.savez("result.npz", **{name: tensor.numpy() for name, tensor in model.state_dict().items()})
