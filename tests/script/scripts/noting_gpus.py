"""Notes in its data which GPUs it may use, and whether JAX and TensorFlow would reserve the first."""

import os
import sys
from pathlib import Path

import numpy as np

from umbel import script

model = {"w": np.zeros(1)}
for _ in script.rounds(range(1), model, examples=10):
    names = ("CUDA_VISIBLE_DEVICES", "XLA_PYTHON_CLIENT_PREALLOCATE", "TF_FORCE_GPU_ALLOW_GROWTH")
    Path(sys.argv[1], "gpus").write_text(" ".join(os.environ[name] for name in names))
    model["w"] += 1
