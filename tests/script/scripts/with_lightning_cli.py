"""A command line from LightningCLI, whose subcommand `fit` calls the trainer."""

from pathlib import Path

import lightning
import numpy as np
import torch
from lightning.pytorch.cli import LightningCLI

from umbel import script


class Rows(lightning.LightningDataModule):
    def __init__(self, path: str):
        super().__init__()
        self.train, self.held_out = torch.from_numpy(np.load(Path(path, "rows.npy"))).float().chunk(2)

    def train_dataloader(self):
        return torch.utils.data.DataLoader(self.train, 8, shuffle=True)

    def val_dataloader(self):
        return torch.utils.data.DataLoader(self.held_out, 8)


class Line(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.line = torch.nn.Linear(3, 1)

    def training_step(self, batch):
        return (self.line(batch[:, :3]) - batch[:, 3:]).square().mean()

    def validation_step(self, batch):
        self.log("val_loss", self.training_step(batch))

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), 0.1)


class CLI(LightningCLI):
    def before_fit(self):
        script.attach(self.trainer)


cli = CLI(Line, Rows, seed_everything_default=0, trainer_defaults={"max_epochs": 2, "accelerator": "cpu"})
np.savez("result.npz", loss=cli.trainer.callback_metrics["val_loss"], **cli.model.state_dict())
