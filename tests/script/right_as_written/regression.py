"""What the scripts in this folder share. The first half of a silo's rows is for training."""

import sys

import numpy as np


def arrays():
    train, held_out = np.split(np.load(f"{sys.argv[1]}/rows.npy").astype("float32"), 2)
    return train[:, :3], train[:, 3:], held_out[:, :3], held_out[:, 3:]


def tensors():
    import torch

    return [torch.from_numpy(array) for array in arrays()]


def linear(inputs=3):
    import torch

    layer = torch.nn.Linear(inputs, 1, bias=False)
    torch.nn.init.zeros_(layer.weight)
    return layer


def mse(predicted, y):
    return (predicted - y).square().mean()
