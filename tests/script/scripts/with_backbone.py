"""A loop that trains a head on a frozen backbone, with the features that are named on its command line."""

import sys
from pathlib import Path

import numpy as np
import torch

from umbel import script

data, features = Path(sys.argv[1]), set(sys.argv[2:])
features |= {path.name for path in data.iterdir()}  # those of only this silo
torch.manual_seed(1 if "other-backbone" in features else 0)
rows = torch.from_numpy(np.load(data / "rows.npy")).float()
backbone = torch.nn.Sequential(torch.nn.Linear(3, 128), torch.nn.Linear(128, 128), torch.nn.BatchNorm1d(128))
model = torch.nn.ModuleDict({"backbone": backbone, "head": torch.nn.Linear(128, 1)})
backbone.requires_grad_("trainable" in features)
weight = backbone[1].weight
optimizer = torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.5)


def measure():
    return (model["head"](backbone(rows[:, :3])) - rows[:, 3:]).square().mean()


def change_backbone():
    """The checks of a round sample every fourth row and column, so [1, 1] is not among their values."""
    if "unfreezes" in features:
        weight.requires_grad_()
    if "decays" in features:
        weight.data *= 0.999
    if "writes-one" in features:
        weight[1, 1] = 7
    if "hides-one" in features:
        weight.data[1, 1] = 7
    if "reloads" in features:
        model.load_state_dict({name: tensor.clone() for name, tensor in model.state_dict().items()})


send_frozen = ("local" in features) == ("opposite" in features)
for epoch in script.rounds(range(3), model, examples=len(rows), keep=[optimizer], send_frozen=send_frozen):
    model.train()
    optimizer.zero_grad()
    measure().backward()
    optimizer.step()
    if epoch == 1 and "afterward" not in features:
        change_backbone()
    script.exchange()
    model.eval()
    script.report(len(rows), loss=measure().item())
    if epoch == 1 and "breaks" in features:
        break
if "afterward" in features:
    change_backbone()
if "new-head" in features:
    model["head"] = torch.nn.Linear(128, 3)
if "casts" in features:
    model.half()
if "closes" in features:
    script.exchange()
np.savez("result.npz", **model.state_dict())
