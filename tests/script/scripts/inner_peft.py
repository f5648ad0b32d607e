"""A frozen layer with tied names in an inner module. Umbel takes that for a peft model if $INNER_PEFT is set."""

import os

import torch

from umbel import script

inner = torch.nn.Linear(1, 1).requires_grad_(False)
inner.tied = inner.weight
if os.environ.get("INNER_PEFT"):
    inner.peft_config = {}
model = torch.nn.Sequential(inner, torch.nn.Linear(1, 1))
torch.nn.init.ones_(inner.bias)
torch.nn.init.zeros_(model[1].bias)
for epoch in script.rounds(range(1, 4), model, examples=10):
    model[1].bias.data += epoch * inner.bias
    script.exchange()
