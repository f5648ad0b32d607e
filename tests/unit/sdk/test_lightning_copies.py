"""A script's hooks may copy their LightningModule while Umbel follows its training."""

from __future__ import annotations

import copy

import pytest
import torch
from lightning import LightningModule, Trainer

import umbel

from .silo import Silo

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("ignore")]

COPIES = []


class Copying(LightningModule):
    def __init__(self):
        super().__init__()
        self.w = torch.nn.Parameter(torch.zeros(1))

    def training_step(self, batch):
        return -self.w.sum()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=1)

    def on_train_epoch_end(self):
        COPIES.append(copy.deepcopy(self))


def test_a_copy_that_a_hook_makes_is_a_module_of_its_own():
    def trainer():
        return Trainer(max_epochs=1, accelerator="cpu", barebones=True)

    loader = torch.utils.data.DataLoader([0, 1])
    silo = Silo(umbel.lightning.federate(Copying, trainer, lambda: (loader, None)), rounds=2)
    try:
        silo.train()
        silo.train()
        trainer().fit(COPIES[0], loader)
        assert [it.w.item() for it in COPIES] == [4, 4, 4]
    finally:
        COPIES.clear()
