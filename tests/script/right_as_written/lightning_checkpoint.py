"""The rate of the third epoch is too high, so Lightning stops, and the script loads its best checkpoint."""

import lightning
import torch
from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint
from regression import linear, mse, tensors
from torch.utils.data import DataLoader, TensorDataset

from umbel import script

x, y, x_test, y_test = tensors()


class Regressor(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.head = linear()

    def training_step(self, batch):
        return mse(self.head(batch[0]), batch[1])

    def validation_step(self, batch):
        self.log("val_loss", self.training_step(batch))

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), lr=0.1)
        return [optimizer], [torch.optim.lr_scheduler.MultiStepLR(optimizer, [2], gamma=50)]


model, checkpoint = Regressor(), ModelCheckpoint(monitor="val_loss")
trainer = lightning.Trainer(max_epochs=5, callbacks=[EarlyStopping("val_loss", patience=1), checkpoint])
script.attach(trainer)
trainer.fit(model, DataLoader(TensorDataset(x, y), len(y)), DataLoader(TensorDataset(x_test, y_test), 10))
model.load_state_dict(torch.load(checkpoint.best_model_path)["state_dict"])
