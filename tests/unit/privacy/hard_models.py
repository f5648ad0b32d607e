"""Models on which the bound of one example is hard to keep, and one step with them."""

from typing import NamedTuple

import numpy as np
import torch
from torch import nn
from torch.nn.functional import mse_loss
from torch.utils.data import DataLoader

from .declared_losses import CLIP, classifying, declared
from .scripts import DATA, network

ROWS = [DATA[index] for index in range(8)]


class Sequences(nn.Module):
    """Reads six values as three steps of two."""

    def __init__(self, layer, read):
        super().__init__()
        self.layer, self.head, self.read = layer, nn.Linear(2, 3), read

    def forward(self, x):
        return self.head(self.read(self.layer, x.view(len(x), -1, 2)))


def attention():
    layer = nn.TransformerEncoderLayer(2, 1, 4, dropout=0, batch_first=True)
    return Sequences(layer, lambda layer, x: layer(x).mean(1))


def root_in_bfloat16(model, batch):
    with torch.autocast("cpu", torch.bfloat16):
        predicted = model(batch[0])
    return mse_loss(predicted.float()[:, 0], batch[0][:, 0]).sqrt()


class Step(NamedTuple):
    gradient_sum: np.ndarray
    module: nn.Module


def summed(rows, model=network, loss=classifying, collate_fn=None, persons=None):
    """Returns the sum of one step on all rows, without noise, and the module as it was before."""
    loader = DataLoader(rows, 100, collate_fn=collate_fn)
    silo = declared(model, loss, loader, lambda it: torch.optim.SGD(it.parameters(), 1.0), persons)
    after, module = silo.fit(clip=CLIP), silo.app._module_slot[0].module
    module.load_state_dict({name: torch.tensor(array) for name, array in silo.model.items()}, strict=False)
    trained = [name for name, parameter in module.named_parameters() if parameter.requires_grad]
    assert all(np.array_equal(after[name], silo.model[name]) for name in silo.model.keys() - trained)
    change = np.concatenate([(silo.model[name] - after[name]).ravel() for name in trained])
    return Step(change * silo.app.num_examples(silo.context()), module)
