"""A Hugging Face script with the features that are named on its command line. It dies once if its data says so."""

import os
import sys
from pathlib import Path

import numpy as np
import torch
import transformers

from umbel import script

data, features = Path(sys.argv[1]), set(sys.argv[2:])
rates = []


class Regressor(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = torch.nn.Sequential(
            torch.nn.Linear(3, 8), torch.nn.Tanh(), torch.nn.Dropout(0.1), torch.nn.Linear(8, 1)
        )
        self.layers[0].requires_grad_("frozen" not in features)

    def forward(self, x, labels):
        if self.training:
            grows = "grows" in features and len(rates) >= 3  # as a later epoch with longer texts does
            if len(x) > 6 and ("small-gpu" in features or grows):
                raise torch.OutOfMemoryError("CUDA out of memory. This stands in for a GPU.")
            with data.with_suffix(".trained").open("a") as log:
                print(*x[:, 0].tolist(), file=log)
        return {"loss": (self.layers(x) - labels).square().mean()}


class Watch(transformers.TrainerCallback):
    def on_epoch_begin(self, args, state, control, optimizer, **_):
        rates.append(optimizer.param_groups[0]["lr"])
        if state.epoch == 2 and (data / "dies").exists():
            (data / "dies").unlink()
            os._exit(9)


class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        return iter(train)


torch.set_num_threads(1)
torch.manual_seed(0)
halves = torch.from_numpy(np.load(data / "rows.npy")).float().chunk(2)
train, held_out = ([{"x": row[:3], "labels": row[3:]} for row in half] for half in halves)
best = {"load_best_model_at_end": True, "save_total_limit": 1}
settings = {"eval_strategy": "epoch", "save_strategy": "no", "num_train_epochs": 6, "learning_rate": 0.1}
for name, more in {
    "stopping": {"save_strategy": "epoch", **best},
    "plateau": {"lr_scheduler_type": "reduce_lr_on_plateau", "lr_scheduler_kwargs": {"patience": 0, "factor": 0.5}},
    "steps": {"eval_strategy": "steps", "eval_steps": 3, "max_steps": 17, "save_strategy": "steps", "save_steps": 6},
    "best": best,
    "accumulation": {"gradient_accumulation_steps": 3, "warmup_steps": 4, "eval_on_start": True},
    "auto-batch": {"auto_find_batch_size": True},
    "mixed": {"bf16": True},
    "full-eval": {"bf16": True, "bf16_full_eval": True},
    "stream": {"max_steps": 17},
    "steps-in-epochs": {"eval_strategy": "steps", "eval_steps": 8},
    "ratio": {"eval_strategy": "steps", "eval_steps": 0.25},
    "own-metric": {"metric_for_best_model": "other"},
}.items():
    settings |= more if name in features else {}
arguments = transformers.TrainingArguments(
    "out", per_device_train_batch_size=8, report_to=[], disable_tqdm=True, use_cpu=True, **settings
)
callbacks = [Watch(), *[transformers.EarlyStoppingCallback(3)] * ("stopping" in features)]
dataset = Stream() if "stream" in features else train
trainer = transformers.Trainer(
    Regressor(), arguments, train_dataset=dataset, eval_dataset=held_out, callbacks=callbacks
)
script.attach(
    trainer,
    examples=32 if "stream" in features else None,
    steps=3 if "inner-validation" in features else None,
    send_frozen="local" not in features,
)
trainer.train()
np.savez(
    "result.npz", rates=rates, **{name: tensor.float().numpy() for name, tensor in trainer.model.state_dict().items()}
)
