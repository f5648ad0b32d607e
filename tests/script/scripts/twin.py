"""One training, as a script and as a client of `federate`. Larger silos make more steps."""

import sys
from pathlib import Path

import numpy as np
import torch

import umbel
from umbel import script


def network():
    torch.manual_seed(0)
    return torch.nn.Sequential(torch.nn.Linear(3, 4), torch.nn.Tanh(), torch.nn.Linear(4, 1))


def batches(data):
    return torch.utils.data.DataLoader(torch.from_numpy(np.load(Path(data) / "rows.npy")).float(), 8)


def train(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), 0.05)
    for batch in loader:
        optimizer.zero_grad()
        (model(batch[:, :3]) - batch[:, 3:]).square().mean().backward()
        optimizer.step()


if __name__ == "__main__":
    model, loader = network(), batches(sys.argv[1])
    for _ in script.rounds(range(3), model, examples=len(loader.dataset)):
        train(model, script.steps(loader))
else:
    app = umbel.torch.federate(
        network, train, dict, examples=lambda ctx: (batches(ctx.dataset.path), None), stops_early=False
    )
