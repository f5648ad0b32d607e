"""What a script may do with its LightningModule while Umbel follows its training: copy it, keep an optimizer in it."""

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


def trainer():
    return Trainer(max_epochs=1, accelerator="cpu", barebones=True)


def test_a_copy_that_a_hook_makes_is_a_module_of_its_own():
    loader = torch.utils.data.DataLoader([0, 1])
    silo = Silo(umbel.lightning.federate(Copying, trainer, lambda: (loader, None)), rounds=2)
    try:
        silo.train()
        silo.train()
        trainer().fit(COPIES[0], loader)
        assert [it.w.item() for it in COPIES] == [4, 4, 4]
    finally:
        COPIES.clear()


@pytest.mark.parametrize(("keeps", "expected"), [(True, [1, 2.5, 4.25]), (False, [1, 2, 3])])
def test_an_optimizer_in_an_attribute_gives_the_same_weights_with_a_restart_in_each_round(keeps, expected):
    """The gradient is -1 in each step, and the momentum is 0.5."""

    class Holding(Copying):
        on_train_epoch_end = LightningModule.on_train_epoch_end

        def configure_optimizers(self):
            if not (keeps and hasattr(self, "optimizer")):
                self.optimizer = torch.optim.SGD(self.parameters(), lr=1, momentum=0.5)
            return self.optimizer

    def app():
        return umbel.lightning.federate(Holding, trainer, lambda: (torch.utils.data.DataLoader([0]), None))

    steady, restarted = (Silo(app(), rounds=3, state={}) for _ in range(2))
    for weight in expected:
        restarted.app = app()
        steady.train()
        restarted.train()
        assert (steady.model["w"].item(), restarted.model["w"].item()) == (weight, weight)
