"""Trains a head on a frozen ResNet-18: resnet_probe.py DATA WEIGHTS [local]. It dies once if its data says so."""

import os
import sys
from pathlib import Path

import numpy as np
import timm
import torch
from safetensors.torch import load_file
from torch.nn.functional import cross_entropy

from umbel import script

data = Path(sys.argv[1])
torch.set_num_threads(1)
torch.manual_seed(0)
with np.load(data / "digits.npz") as digits:
    images = torch.tensor(digits["images"] / 16, dtype=torch.float32)[:, None]
    labels = torch.tensor(digits["labels"])
images = torch.nn.functional.interpolate(images, size=32).expand(-1, 3, -1, -1)
train, held_out = torch.arange(len(labels)).chunk(2)

model = timm.create_model("resnet18")
model.load_state_dict(load_file(sys.argv[2]))
model.requires_grad_(False)
model.reset_classifier(10)
optimizer = torch.optim.Adam(model.fc.parameters(), lr=0.003)

options = {"send_frozen": False} if "local" in sys.argv else {}
for epoch in script.rounds(range(3), model, examples=len(train), keep=[optimizer], **options):
    if epoch == 1 and (data / "dies").exists():
        (data / "dies").unlink()
        os._exit(9)
    model.train()
    for batch in script.steps(train.split(16)):
        optimizer.zero_grad()
        cross_entropy(model(images[batch]), labels[batch]).backward()
        optimizer.step()
    script.exchange()
    model.eval()
    with torch.no_grad():
        script.report(len(held_out), loss=cross_entropy(model(images[held_out]), labels[held_out]))
