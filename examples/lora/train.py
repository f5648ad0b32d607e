"""Silos fine-tune a pretrained language model through low-rank adapters, and only the adapters travel.

Every silo loads the same base model. Its weights are frozen, so they stay in the silo by themselves. The texts are
chapters of Python's reference, which comes with Python under the PSF licence; each silo has another subject.
"""

import argparse
from pydoc_data.topics import topics

from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM, AutoTokenizer, Trainer, TrainingArguments, default_data_collator

from umbel import script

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


def examples(tokenizer, subject):
    """This silo's chapters as rows of tokens. The end of the text is held out."""
    text = " ".join(word for chapter in CHAPTERS[subject] for word in topics[chapter].split())
    tokens = tokenizer(text, verbose=False)["input_ids"]
    pieces = [tokens[end - LENGTH : end] for end in range(LENGTH, len(tokens), LENGTH)]
    rows = [{"input_ids": piece, "labels": piece} for piece in pieces]
    return rows[:-HELD_OUT], rows[-HELD_OUT:]


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--model", default="distilbert/distilgpt2")
    parser.add_argument("--subject", choices=CHAPTERS, default="statements")
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--steps", type=int, default=8, help="of a round")
    parser.add_argument("--freeze-first", choices=("true", "false"), default="false")
    args = parser.parse_args()

    model = network(args.model)
    for name, parameter in model.named_parameters():
        if args.freeze_first == "true" and "lora_A" in name:
            parameter.register_hook(lambda gradient: 0 * gradient)  # a frozen one would not be in the model's file
    arguments = TrainingArguments(
        output_dir="out",
        max_steps=args.rounds * args.steps,
        eval_strategy="steps",
        eval_steps=args.steps,
        per_device_train_batch_size=4,
        learning_rate=2e-3,
        save_strategy="no",
        report_to="none",
        disable_tqdm=True,
    )
    tokenizer = AutoTokenizer.from_pretrained(args.model)
    training, held_out = examples(tokenizer, args.subject)
    trainer = Trainer(model, arguments, default_data_collator, training, held_out, processing_class=tokenizer)
    script.attach(trainer)  # in a job, each evaluation now ends a round
    trainer.train()


if __name__ == "__main__":
    main()
