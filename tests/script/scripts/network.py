"""A PyTorch script with the features that are named on its command line. It dies once if its data says so."""

import copy
import os
import sys
from pathlib import Path

import numpy as np
import torch
from torch import nn
from torch.ao.quantization import FakeQuantize
from torch.nn.utils import prune

from umbel import script

data, features = Path(sys.argv[1]), set(sys.argv[2:])
torch.set_num_threads(1)
torch.manual_seed(0)
rows = torch.from_numpy(np.load(data / "rows.npy")).float()
train, held_out = rows.chunk(2)
loader = torch.utils.data.DataLoader(train, 8, shuffle=True)
middle = FakeQuantize() if "quantized" in features else nn.BatchNorm1d(8)
model = nn.Sequential(nn.Linear(3, 8, bias=False), middle, nn.Tanh(), nn.Dropout(0.1), nn.Linear(8, 1))
model[0].requires_grad_("unfreezing" not in features)
if "adapters" in features:  # as peft leaves a model, here with two layers that share their weights
    tied = nn.Linear(8, 8)
    model = nn.Sequential(model[0].requires_grad_(False), tied, nn.Tanh(), tied, model[4])
    model.peft_config = {}
optimizer = torch.optim.Adam(model.parameters(), 0.2)
plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, factor=0.5, patience=0)
teacher, swa = copy.deepcopy(model).eval(), torch.optim.swa_utils.AveragedModel(model)
scaler = torch.amp.GradScaler("cpu", 2.0**10, growth_interval=3, enabled="scaler" in features)
losses, best = [], {"loss": np.inf}

for epoch in script.rounds(range(8), model, examples=len(train), keep=[optimizer, plateau, teacher, losses, best]):
    model.train()
    if epoch == 2 and "unfreezing" in features:
        model[0].requires_grad_(True)
    if epoch == 4 and "pruning" in features:
        prune.l1_unstructured(model[0], "weight", 0.5)
    for batch in script.steps(loader):
        loss = ((out := model(batch[:, :3])) - batch[:, 3:]).square().mean()
        if "teacher" in features:
            losses.append(loss.item())
            loss = loss + np.mean(losses) * (out - teacher(batch[:, :3]).detach()).square().mean()
        optimizer.zero_grad()
        scaler.scale(loss).backward()
        scaler.step(optimizer)
        scaler.update()
        for slow, fast in zip(teacher.parameters(), model.parameters(), strict=True):
            slow.data.lerp_(fast.data, 0.1) if "teacher" in features else None
    if epoch == 2 and (data / "dies").exists():
        (data / "dies").unlink()
        os._exit(9)
    script.exchange(loss=loss)
    if "swa" in features:
        swa.update_parameters(model)
        continue
    with torch.no_grad():
        loss = (model.eval()(held_out[:, :3]) - held_out[:, 3:]).square().mean()
    plateau.step(loss := script.report(len(held_out), loss=loss)["loss"])
    if loss < best["loss"]:
        best.update(loss=loss, epoch=epoch, weights=copy.deepcopy(model.state_dict()))
    elif epoch >= best["epoch"] + 3:
        break
if "pruning" in features:
    prune.remove(model[0], "weight")
model.load_state_dict(swa.module.state_dict() if "swa" in features else best["weights"])
script.exchange()
np.savez("result.npz", **{name: tensor.numpy() for name, tensor in model.state_dict().items()})
