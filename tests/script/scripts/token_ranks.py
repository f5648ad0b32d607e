"""A language model with five held-out texts of different lengths, which two ranks cannot share evenly."""

import math
import sys
from pathlib import Path

import torch
import transformers

from umbel import script


class AddsScore(transformers.TrainerCallback):
    def on_evaluate(self, args, state, control, metrics, **_):
        metrics["eval_score@1"] = math.exp(-metrics["eval_loss"])


torch.manual_seed(0)
size = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
model = transformers.LlamaForCausalLM(transformers.LlamaConfig(vocab_size=9, initializer_range=0.5, **size))
tokens = torch.randint(9, (5, 30))
labels = tokens.where(torch.arange(30) < torch.tensor([[30], [4], [9], [3], [19]]), -100)
rows = [{"input_ids": row, "labels": row_labels} for row, row_labels in zip(tokens, labels, strict=True)]
arguments = transformers.TrainingArguments(
    "out", num_train_epochs=2, per_device_eval_batch_size=2, eval_strategy="epoch", save_strategy="no", use_cpu=True
)
trainer = transformers.Trainer(model, arguments, train_dataset=rows, eval_dataset=rows, callbacks=[AddsScore()])
script.attach(trainer).train()
if trainer.is_world_process_zero():
    logits = model.eval()(tokens).logits[:, :-1].transpose(1, 2)
    Path(sys.argv[1], "loss").write_text(str(torch.nn.functional.cross_entropy(logits, labels[:, 1:]).item()))
