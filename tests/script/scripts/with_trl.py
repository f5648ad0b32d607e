"""Supervised fine-tuning with TRL and LoRA, of a tiny model that needs no download."""

import sys
from pathlib import Path

import numpy as np
import tokenizers
import transformers
from datasets import Dataset
from peft import LoraConfig
from trl import SFTConfig, SFTTrainer

from umbel import script

transformers.set_seed(0)
texts = [" ".join(np.where(row > 0, "up", "down")) for row in np.load(Path(sys.argv[1], "rows.npy"))]
words = tokenizers.Tokenizer(tokenizers.models.WordLevel({"<pad>": 0, "<end>": 1, "up": 2, "down": 3}, "<pad>"))
words.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="<pad>", eos_token="<end>")
size = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}
trainer = SFTTrainer(
    transformers.LlamaForCausalLM(transformers.LlamaConfig(vocab_size=4, **size)),
    SFTConfig("out", num_train_epochs=2, learning_rate=0.05, report_to=[], use_cpu=True, bf16=False),
    train_dataset=Dataset.from_dict({"text": texts[::2]}),
    eval_dataset=Dataset.from_dict({"text": texts[1::2]}),
    processing_class=tokenizer,
    peft_config=LoraConfig(r=2, task_type="CAUSAL_LM"),
)
script.attach(trainer)
trainer.train()
np.savez("result.npz", loss=trainer.evaluate()["eval_loss"], **trainer.model.state_dict())
