"""Lightning tests a new module that it loads from the best checkpoint."""

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from silo_data import die_if_marked, load_splits
from torch.nn.functional import mse_loss
from torch.utils.data import DataLoader

from umbel import script


class Regressor(lightning.LightningModule):
    def __init__(self, rate):
        super().__init__()
        self.save_hyperparameters()
        self.head = torch.nn.Linear(3, 1)

    def training_step(self, batch, index):
        die_if_marked(self.current_epoch)
        return mse_loss(self.head(batch[0]), batch[1])

    def validation_step(self, batch, index):
        self.log("val_loss", mse_loss(self.head(batch[0]), batch[1]))

    def test_step(self, batch, index):
        self.log("test_loss", mse_loss(self.head(batch[0]), batch[1]))

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=self.hparams.rate, momentum=0.3)


lightning.seed_everything(0)
train, val, test = (DataLoader(dataset, batch_size=8) for dataset in load_splits())
model = Regressor(rate=0.02)
checkpoint = ModelCheckpoint(monitor="val_loss")
trainer = lightning.Trainer(max_epochs=8, accelerator="cpu", callbacks=[checkpoint])
script.attach(trainer)
trainer.fit(model, train, val)
model = Regressor.load_from_checkpoint(checkpoint.best_model_path)
(metrics,) = trainer.test(model, test)
script.report(len(test.dataset), **metrics)
