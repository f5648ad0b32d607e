"""A Lightning script with the features that are named on its command line. It dies once if its data says so."""

import os
import sys
from pathlib import Path

import numpy as np
import torch
from torch.utils.data import DataLoader

from umbel import script

data, features = Path(sys.argv[1]), set(sys.argv[2:])
if "old-package" in features:
    import pytorch_lightning as pl
else:
    import lightning.pytorch as pl
rates = []


class Regressor(pl.LightningModule):
    def __init__(self):
        super().__init__()
        self.rate = 0.1
        self.batch_size = 8
        self.backbone = torch.nn.Sequential(torch.nn.Linear(3, 8), torch.nn.Tanh(), torch.nn.Dropout(0.1))
        self.backbone.requires_grad_("frozen" not in features)
        self.head = torch.nn.Linear(8, 1)

    def train_dataloader(self):
        return DataLoader(train, self.batch_size, shuffle=True)

    def val_dataloader(self):
        return DataLoader(held_out, 12)

    def training_step(self, batch):
        if self.training:
            with data.with_suffix(".trained").open("a") as log:
                print(*batch[:, 0].tolist(), file=log)
        return (self.head(self.backbone(batch[:, :3])) - batch[:, 3:]).square().mean()

    def validation_step(self, batch):
        self.log_dict({"val_loss": (loss := self.training_step(batch)), "val_other": loss})

    def on_train_epoch_start(self):
        rates.append(self.optimizers().param_groups[0]["lr"])
        if self.current_epoch == 2 and (data / "dies").exists():
            (data / "dies").unlink()
            os._exit(9)

    def configure_optimizers(self):
        optimizer = torch.optim.Adam([weight for weight in self.parameters() if weight.requires_grad], self.rate)
        if "plateau" in features:
            scheduler = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, factor=0.5, patience=0)
        else:
            scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
        return {"optimizer": optimizer, "lr_scheduler": {"scheduler": scheduler, "monitor": "val_loss"}}


class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        return iter(train)


torch.set_num_threads(1)
torch.manual_seed(0)
train, held_out = torch.from_numpy(np.load(data / "rows.npy")).float().chunk(2)
callbacks = {
    "stopping": pl.callbacks.EarlyStopping("val_loss", patience=3, check_on_train_epoch_end=False),
    "own-metric": pl.callbacks.EarlyStopping("val_other"),
    "finetuning": pl.callbacks.BackboneFinetuning(2),
    "rate-finder": pl.callbacks.LearningRateFinder(1e-3, 0.1, 20, early_stop_threshold=None, attr_name="rate"),
    "batch-finder": pl.callbacks.BatchSizeFinder(max_trials=2),
    "swa": pl.callbacks.StochasticWeightAveraging(0.05, swa_epoch_start=3, annealing_epochs=2),
    "ema": pl.callbacks.WeightAveraging(avg_fn=torch.optim.swa_utils.get_ema_avg_fn(0.9)),
}
settings = {
    "accumulation": {"accumulate_grad_batches": 3, "max_steps": 9},
    "rare-validation": {"check_val_every_n_epoch": 2},
    "inner-validation": {"val_check_interval": 0.5},
    "timed-validation": {"val_check_interval": "00:00:00:01"},
    "interval": {"val_check_interval": 3},
    "interval-over-epochs": {"val_check_interval": 3, "check_val_every_n_epoch": None, "max_steps": 17},
    "interval-of-one": {"val_check_interval": 1},
    "interval-of-two": {"val_check_interval": 2, "accumulate_grad_batches": 2},
    "interval-inside-step": {"val_check_interval": 3, "accumulate_grad_batches": 2},
    "long-interval": {"val_check_interval": 1000},
    "steps-over-epochs": {"val_check_interval": 3, "accumulate_grad_batches": 3, "check_val_every_n_epoch": None},
    "limit": {"limit_train_batches": 2},
    "mixed": {"precision": "bf16-mixed"},
    "scaler": {"plugins": pl.plugins.MixedPrecision("16-mixed", "cpu", torch.amp.GradScaler("cpu", 2.0**22))},
    "endless": {"max_epochs": -1},
    "reload": {"reload_dataloaders_every_n_epochs": 1},
    "uncounted": {"limit_val_batches": 1},
}
quiet = dict.fromkeys(("logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"), False)
trainer = pl.Trainer(
    callbacks=[callback for name, callback in callbacks.items() if name in features],
    **{"max_epochs": 6} | {key: value for name in features for key, value in settings.get(name, {}).items()},
    **quiet,
)
script.attach(trainer, examples=32 if "stream" in features else None, send_frozen="local" not in features)
loader = DataLoader(Stream(), 8) if "stream" in features else DataLoader(train, 8, shuffle="ordered" not in features)
loaders = () if "batch-finder" in features else (loader, DataLoader(held_out, 12))  # it needs those of the module
trainer.fit(module := Regressor(), *loaders)
np.savez("result.npz", rates=rates, **{name: tensor.numpy() for name, tensor in module.state_dict().items()})
