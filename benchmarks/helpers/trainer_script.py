"""The script of `large_models.py trainer`: all weights of a language model learn chapters of Python's reference."""

import sys
from pydoc_data.topics import topics

from transformers import AutoModelForCausalLM, AutoTokenizer, Trainer, TrainingArguments

from umbel import script

base = sys.argv[1]
tokens = AutoTokenizer.from_pretrained(base)(topics[sys.argv[2]][:2000])["input_ids"]
rows = [{"input_ids": tokens[start:][:32], "labels": tokens[start:][:32]} for start in range(0, 192, 32)]
arguments = TrainingArguments(
    "out", per_device_train_batch_size=1, num_train_epochs=3, eval_strategy="epoch", save_strategy="no"
)
trainer = Trainer(AutoModelForCausalLM.from_pretrained(base), arguments, train_dataset=rows[2:], eval_dataset=rows[:2])
script.attach(trainer)
trainer.train()
