"""A trainer whose ranks share one batch of all rows, so any number of them trains the same `layer`.

`noisy` also depends on the order of the rows and on each rank's random numbers. If its data says so, rank 1 dies once
in the third epoch, or an epoch has 50,000 steps.
"""

import os
import sys
from pathlib import Path

import numpy as np
import torch
from torch.utils.data import DataLoader

from umbel import script

data = Path(sys.argv[1])
ranks = int(os.environ.get("WORLD_SIZE", "1"))
train, held_out = torch.from_numpy(np.load(data / "rows.npy")).float().chunk(2)
repeats = 50_000 if (data / "long").exists() else 1
batch_size = 32 // ranks
steps = []


def loss_of(model, rows):
    if model.training:
        steps.append(len(rows))
        with (data / f"steps-{os.environ.get('RANK')}").open("a") as log:
            log.write(".")
    if len(steps) == 3 and os.environ.get("RANK") == "1" and (data / "dies").exists():
        (data / "dies").unlink()
        os._exit(9)
    loss = (model.layer(rows[:, :3]) - rows[:, 3:]).square().mean()
    if model.training:
        loss = loss + model.noisy(rows).square().mean()
    return loss


torch.manual_seed(0)
layer = torch.nn.Linear(3, 1)
noisy = torch.nn.Sequential(torch.nn.Dropout(), torch.nn.Linear(4, 1))
torch.manual_seed(int(os.environ.get("RANK", "0")))
if sys.argv[2] == "lightning":
    import lightning

    class Module(lightning.LightningModule):
        def training_step(self, batch):
            return loss_of(self, batch)

        def validation_step(self, batch):
            self.log("val_loss", loss_of(self, batch))

        def configure_optimizers(self):
            return torch.optim.AdamW(self.parameters(), 0.1)

    model = Module()
    model.layer = layer
    model.noisy = noisy
    devices = int(os.environ.get("LOCAL_WORLD_SIZE", "1"))
    trainer = lightning.Trainer(
        max_epochs=4, devices=devices, num_nodes=ranks // devices, logger=False, enable_progress_bar=False
    )
    script.attach(trainer).fit(model, DataLoader(list(train) * repeats, batch_size), DataLoader(held_out, batch_size))
else:
    import transformers

    class Network(torch.nn.Module):
        def forward(self, labels):
            return {"loss": loss_of(self, labels)}

    model = Network()
    model.layer = layer
    model.noisy = noisy
    arguments = transformers.TrainingArguments(
        "out",
        per_device_train_batch_size=batch_size,
        num_train_epochs=4,
        learning_rate=0.1,
        eval_strategy="epoch",
        max_grad_norm=0,
    )
    datasets = [[{"labels": row} for row in rows] for rows in (train, held_out)]
    datasets[0] *= repeats
    script.attach(transformers.Trainer(model, arguments, None, *datasets)).train()
if ranks == 1:
    np.savez("result.npz", weight=layer.weight.detach().numpy(), loss=loss_of(model.eval(), held_out).item())
else:
    np.savez(data / f"rank-{os.environ['RANK']}.npz", weight=layer.weight.detach().numpy(), steps=len(steps))
