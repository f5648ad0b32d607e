"""A multi-label image classifier in Lightning, with class weights, early stopping and a test set.

It dies once in its third epoch if its data has a file named `dies`.
"""

import os
import sys
from pathlib import Path

import lightning
import torch
from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from umbel import metrics, script

data = Path(sys.argv[1])
train, validation, test = (TensorDataset(*part) for part in torch.load(data / "scans.pt"))
positives = train.tensors[1].sum(0)


class Classifier(lightning.LightningModule):
    def __init__(self, pos_weight):
        super().__init__()
        self.layers = nn.Sequential(nn.Conv2d(1, 4, 3, padding=1), nn.Tanh(), nn.Flatten(), nn.Linear(256, 14))
        self.criterion = nn.BCEWithLogitsLoss(pos_weight=pos_weight)

    def training_step(self, batch):
        if self.current_epoch == 2 and (data / "dies").exists():
            (data / "dies").unlink()
            os._exit(9)
        return self.criterion(self.layers(batch[0]), batch[1])

    def on_validation_epoch_start(self):
        self.totals = metrics.Totals()

    def validation_step(self, batch):
        logits = self.layers(batch[0])
        self.log("val_loss", self.criterion(logits, batch[1]))
        self.totals.add({"val_auc": metrics.auc(batch[1], logits.sigmoid(), multilabel=True)})

    def on_validation_epoch_end(self):
        self.log_dict(self.totals.result())

    def predict_step(self, batch):
        return self.layers(batch[0]).sigmoid()

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), lr=0.02)


torch.manual_seed(0)
model = Classifier(((len(train) - positives) / positives).clamp(max=20))
best = ModelCheckpoint(monitor="val_auc", mode="max")
callbacks = [best, EarlyStopping("val_auc", mode="max", patience=2)]
trainer = lightning.Trainer(max_epochs=30, callbacks=callbacks, logger=False, enable_progress_bar=False)
script.attach(trainer)
trainer.fit(model, DataLoader(train, 32), DataLoader(validation, 64))

if best.best_model_path:  # a test silo has none
    model.load_state_dict(torch.load(best.best_model_path)["state_dict"])
script.exchange()
labels, scores = test.tensors[1], torch.cat(trainer.predict(model, DataLoader(test, 64)))
results = script.report(
    len(test),
    test_auc=metrics.auc(labels, scores, multilabel=True),
    test_f1=metrics.f1(labels, scores > 0.5, multilabel=True),
)
torch.save(results, data / "results.pt")
