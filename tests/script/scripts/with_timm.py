"""A loop with timm's model, optimizer, schedule and EMA, by the guide's recipe for an EMA."""

import sys
from pathlib import Path

import numpy as np
import timm
import torch
from timm.optim import create_optimizer_v2
from timm.scheduler import create_scheduler_v2
from timm.utils import ModelEmaV3

from umbel import script


def measure(module, rows):
    images = rows[:, :3, None, None].expand(-1, -1, 32, 32)
    return (module(images) - rows[:, 3:]).square().mean()


torch.manual_seed(0)
train, held_out = torch.from_numpy(np.load(Path(sys.argv[1], "rows.npy"))).float().chunk(2)
model = timm.create_model("test_vit", num_classes=1, img_size=32, depth=1)
ema = ModelEmaV3(model, decay=0.5)
optimizer = create_optimizer_v2(model, "sgd", lr=0.01)
scheduler, epochs = create_scheduler_v2(optimizer, "cosine", num_epochs=2)
both = torch.nn.ModuleDict({"model": model, "ema": ema.module})
for epoch in script.rounds(range(epochs), both, examples=len(train), keep=[scheduler]):
    for batch in train.split(8):
        optimizer.zero_grad()
        measure(model, batch).backward()
        optimizer.step()
        ema.update(model)
    script.exchange()
    loss = measure(ema.module, held_out).item()
    scheduler.step(epoch + 1, script.report(len(held_out), loss=loss)["loss"])
np.savez("result.npz", loss=loss, **both.state_dict())
