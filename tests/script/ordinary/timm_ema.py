"""timm's optimizer, schedule and EMA. The EMA is what gets validated."""

import torch
from silo_data import die_if_marked, load_splits
from timm.layers import Mlp
from timm.optim import create_optimizer_v2
from timm.scheduler import CosineLRScheduler
from timm.utils import ModelEmaV3
from torch.nn.functional import mse_loss
from torch.utils.data import DataLoader

from umbel import script

torch.manual_seed(0)
train, val, _ = load_splits()
loader = DataLoader(train, batch_size=8)
model = Mlp(3, 4, 1, act_layer=torch.nn.Tanh)
ema = ModelEmaV3(model, decay=0.8)
optimizer = create_optimizer_v2(model, "momentum", lr=0.02, momentum=0.9)
scheduler = CosineLRScheduler(optimizer, t_initial=4)

for epoch in script.rounds(range(4), model, examples=len(train)):
    model.train()
    for inputs, targets in loader:
        optimizer.zero_grad()
        mse_loss(model(inputs), targets).backward()
        optimizer.step()
        ema.update(model)
        die_if_marked(epoch)
    script.exchange()
    with torch.no_grad():
        script.report(len(val), loss=mse_loss(ema.module(val.tensors[0]), val.tensors[1]))
    scheduler.step(epoch + 1)
