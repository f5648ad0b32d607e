"""Trains a head on a frozen backbone: linear_probe.py MEGABYTES sent|local. With 0 megabytes it has no backbone."""

import sys

import torch

from umbel import script

WIDTH = 500  # a layer has 1 MB

torch.manual_seed(0)
backbone = torch.nn.Sequential(*(torch.nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(int(sys.argv[1]))))
head = torch.nn.Sequential(torch.nn.BatchNorm1d(WIDTH), torch.nn.Linear(WIDTH, 10))
model = torch.nn.Sequential(backbone.requires_grad_(False), head)
optimizer = torch.optim.SGD(head.parameters(), lr=0.01)
features = torch.randn(32, WIDTH)  # the backbone is not run, so that the CPU time is Umbel's
for _ in script.rounds(range(1000), model, examples=100, send_frozen=sys.argv[2] == "sent"):
    optimizer.zero_grad()
    head(features).square().mean().backward()
    optimizer.step()
    script.exchange()
    script.report(100, loss=1.0)
