"""Rows of test_contract.py: Lightning scripts that validate, reload their loader, or count batches."""

from functools import partial

from torch.utils.data import DataLoader

import umbel

from .framework_scripts import Lightning
from .torch_scripts import LOADER, ROUNDS, ROWS, weights
from .trainer_scripts import with_hooks

QUIET = dict.fromkeys(("logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"), False)


def halve(module):
    if not module.trainer.sanity_checking:
        module.factor /= 2


class Validating(Lightning):
    """A script that halves its loss with each validation. The silo evaluates after each round."""

    def __init__(self, **settings):
        super().__init__(**settings)
        self.module.factor, self.module.on_validation_epoch_end = 1.0, halve
        self.module.training_step = lambda module, batch: module(**batch)["loss"] * module.factor
        self.module.validation_step = lambda module, batch: module.log("val_loss", module(**batch)["loss"])

    def trainer(self, epochs):
        return self.package.Trainer(max_epochs=epochs, accelerator="cpu", **QUIET, **self.settings)

    def plain(self):
        self.trainer(ROUNDS).fit(model := self.module(), LOADER, LOADER)
        return weights(model)

    def app(self):
        return umbel.lightning.federate(self.module, lambda: self.trainer(1), lambda: (LOADER, LOADER))


class Reloading(Lightning):
    """A script whose data module chooses its ``rows`` by the trainer's epoch."""

    def __init__(self, every, rows=lambda epoch: ROWS[epoch : epoch + 3]):
        super().__init__(reload_dataloaders_every_n_epochs=every)

        class Data(self.package.LightningDataModule):
            def train_dataloader(self):
                return DataLoader(rows(self.trainer.current_epoch))

        self.data = Data

    def plain(self):
        self.trainer(ROUNDS).fit(model := self.module(), self.data())
        return weights(model)

    def app(self):
        return umbel.lightning.federate(self.module, lambda: self.trainer(1), lambda: self.data())


SCRIPTS = {
    "Lightning, a validation hook": Validating,
    "Lightning, validation across epochs": partial(Validating, val_check_interval=8, check_val_every_n_epoch=None),
    "Lightning, a new loader in each epoch": partial(Reloading, 1),
    "Lightning, a new loader in every second epoch": partial(Reloading, 2),
    "Lightning, total_batch_idx": partial(
        with_hooks,
        Lightning,
        {"accumulate_grad_batches": 4},
        training_step=lambda module, batch: module(**batch)["loss"] * module.trainer.fit_loop.total_batch_idx / 24,
    ),
}
