"""LoRA with TRL, with the features that are named on its command line. It dies once if its data says so."""

import json
import os
import sys
from pathlib import Path

from datasets import Dataset
from peft import AutoPeftModelForCausalLM, LoraConfig
from transformers import BitsAndBytesConfig, TrainerCallback
from trl import DPOConfig, DPOTrainer, SFTConfig, SFTTrainer

from umbel import script

data, base, features = Path(sys.argv[1]), sys.argv[2], set(sys.argv[3:])


class DiesOnce(TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        if state.epoch > 1 and (data / "dies").exists():
            (data / "dies").unlink()
            os._exit(9)


def as_chat(row):
    prompt, answer = [{"role": "user", "content": row["prompt"]}], [{"role": "assistant", "content": row["answer"]}]
    if "dpo" in features:
        return {"prompt": prompt, "chosen": answer, "rejected": [{"role": "assistant", "content": "lost lost"}]}
    return {"prompt": prompt, "completion": answer}


chats = [as_chat(json.loads(line)) for line in (data / "rows.jsonl").read_text().splitlines()]
split = len(chats) // 5
settings = {"num_train_epochs": 3, "per_device_train_batch_size": 4, "learning_rate": 0.003, "max_length": 64}
settings |= {"eval_strategy": "epoch", "save_strategy": "no", "logging_steps": 1, "report_to": [], "disable_tqdm": True}
settings |= {"use_cpu": True, "bf16": "bf16" in features}
for strategy in features & {"bfd", "wrapped"}:
    settings |= {"packing": True, "packing_strategy": strategy}
options = {"peft_config": LoraConfig(r=4, lora_alpha=8, target_modules="all-linear", task_type="CAUSAL_LM")}
if "qlora" in features:
    options["quantization_config"] = BitsAndBytesConfig(load_in_4bit=True, bnb_4bit_quant_type="nf4")
if "best" in features:
    settings |= {"metric_for_best_model": "perplexity", "load_best_model_at_end": True, "save_strategy": "epoch"}
if "sync" in features:  # which is not for adapters
    settings["sync_ref_model"], options = True, {}
model = base
if "adapter" in features:  # `base` is the export of an earlier job
    model, options = AutoPeftModelForCausalLM.from_pretrained(base, is_trainable=True), {}
kind, config = (DPOTrainer, DPOConfig) if "dpo" in features else (SFTTrainer, SFTConfig)
trainer = kind(
    model,
    args=config("out", **settings),
    train_dataset=Dataset.from_list(chats[split:]),
    eval_dataset=Dataset.from_list(chats[:split]),
    callbacks=[DiesOnce()],
    **options,
)
script.attach(trainer)
trainer.train()
