"""Fine-tunes a pretrained encoder with LoRA, in the form of Hugging Face's examples: with_lora.py DATA BASE.

From the second epoch on, it learns wrong labels, so the first epoch is the best one.
"""

import json
import sys
from pathlib import Path

from peft import LoraConfig, get_peft_model
from transformers import (
    AutoModelForSequenceClassification,
    AutoTokenizer,
    Trainer,
    TrainerCallback,
    TrainingArguments,
    set_seed,
)

from umbel import script

data = Path(sys.argv[1])
set_seed(42)
tokenizer = AutoTokenizer.from_pretrained(sys.argv[2])
model = AutoModelForSequenceClassification.from_pretrained(sys.argv[2], num_labels=3)
model = get_peft_model(model, LoraConfig(task_type="SEQ_CLS", r=4, lora_alpha=32))
labels = json.loads((data / "texts.json").read_text())
training = [{**tokenizer(text), "label": label} for text, label in labels.items()]
validation = [dict(row) for row in training]


class Mislead(TrainerCallback):
    def on_epoch_begin(self, args, state, control, **_):
        gate = data / f"lora-epoch-{round(state.epoch) + 1}"
        if gate.exists():
            gate.read_bytes()
        for row, right in zip(training, validation, strict=True):
            row["label"] = (right["label"] + (state.epoch >= 1)) % 3


arguments = TrainingArguments(
    "out",
    num_train_epochs=3,
    per_device_train_batch_size=3,
    learning_rate=5e-3,
    adam_beta1=0.0,  # momentum would carry the right labels into the second epoch
    lr_scheduler_type="constant",
    eval_strategy="epoch",
    save_strategy="epoch",
    load_best_model_at_end=True,
    report_to="none",
)
trainer = Trainer(
    model, arguments, train_dataset=training, eval_dataset=validation, processing_class=tokenizer, callbacks=[Mislead]
)
script.attach(trainer)
trainer.train()
trainer.save_model()
trainer.save_metrics("eval", trainer.evaluate())
Path("out/predictions.json").write_text(json.dumps(trainer.predict(validation).predictions.tolist()))
