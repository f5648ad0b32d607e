"""A Trainer with its default linear schedule, which loads its best model, evaluates it and saves it."""

import torch
import transformers
from regression import linear, mse, tensors

from umbel import script

x, y, x_test, y_test = tensors()


class Regressor(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.head = linear()

    def forward(self, rows, labels):
        return {"loss": mse(self.head(rows), labels)}


def dataset(rows, labels):
    return [{"rows": row, "labels": label} for row, label in zip(rows, labels, strict=True)]


arguments = transformers.TrainingArguments(
    "out",
    num_train_epochs=3,
    per_device_train_batch_size=len(y),
    optim="sgd",
    learning_rate=0.3,
    max_grad_norm=0,
    eval_strategy="epoch",
    save_strategy="epoch",
    load_best_model_at_end=True,
)
trainer = transformers.Trainer(
    Regressor(), arguments, train_dataset=dataset(x, y), eval_dataset=dataset(x_test, y_test)
)
script.attach(trainer)
trainer.train()
print(trainer.evaluate())
trainer.save_model("final")
