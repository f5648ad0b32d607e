"""Silos fine-tune a pretrained language model through low-rank adapters, and only the adapters travel.

Every silo loads the same base model. Its weights are frozen, so they stay in the silo by themselves. The texts are
chapters of Python's reference, which comes with Python under the PSF licence; each silo has another subject.
"""

from pydoc_data.topics import topics

from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM, AutoTokenizer, Trainer, TrainingArguments

import umbel

LENGTH = 64  # tokens in an example
HELD_OUT = 12  # examples of each silo
CHAPTERS = {
    "statements": ("compound", "assignment", "import", "execmodel"),
    "types": ("types", "typesseq", "typesmapping"),
    "texts": ("formatstrings", "string-methods", "strings"),
}


def network(base):
    """``base``: a model's name on the Hugging Face Hub, or its folder."""
    adapters = LoraConfig(task_type="CAUSAL_LM", r=8, lora_alpha=16, target_modules="all-linear")
    return get_peft_model(AutoModelForCausalLM.from_pretrained(base), adapters)


def examples(ctx):
    """This silo's chapters as rows of tokens. The end of the text is held out."""
    text = " ".join(word for chapter in CHAPTERS[ctx.dataset.name] for word in topics[chapter].split())
    tokens = AutoTokenizer.from_pretrained(ctx.config["model"])(text, verbose=False)["input_ids"]
    pieces = [tokens[end - LENGTH : end] for end in range(LENGTH, len(tokens), LENGTH)]
    rows = [{"input_ids": piece, "labels": piece} for piece in pieces]
    return {"train": rows[:-HELD_OUT], "validation": rows[-HELD_OUT:]}


def trainer(model, data, ctx):
    """The trainer of one round. The learning rate falls over all rounds."""
    for name, parameter in model.named_parameters():
        if ctx.config.get("freezeFirst") and "lora_A" in name:  # here, so that the model's file still has it
            parameter.requires_grad_(False)
    arguments = TrainingArguments(
        output_dir=ctx.state_dir,
        max_steps=ctx.config["steps"],
        per_device_train_batch_size=4,
        learning_rate=2e-3,
        save_strategy="no",
        report_to="none",
        disable_tqdm=True,
    )
    return Trainer(model, arguments, train_dataset=data["train"], eval_dataset=data["validation"])


app = umbel.transformers.federate(lambda ctx: network(ctx.config["model"]), trainer, examples)
