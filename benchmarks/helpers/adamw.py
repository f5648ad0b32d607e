"""The script of needs.py and scripts.py. Its training costs almost nothing, as on a GPU, so Umbel's own work remains.

python benchmarks/helpers/adamw.py MEGABYTES   # prints its own memory in KiB
"""

import os
import sys
from pathlib import Path

import torch

from umbel import script

if "WORLD_SIZE" in os.environ:
    torch.distributed.init_process_group("gloo")
model = torch.nn.ParameterList(torch.zeros(250_000) for _ in range(int(sys.argv[1])))
optimizer = torch.optim.AdamW(model.parameters())
for weights in model:
    weights.grad = torch.full_like(weights, 1e-3)
optimizer.step()  # so that it has its state
for _ in script.rounds(range(10), model, examples=100):
    for weights in model:
        weights.detach().add_(1e-3)
print(Path("/proc/self/status").read_text().split("RssAnon:")[1].split()[0])
