"""The part ``language`` of `dp_sgd.py`: what SmolLM2-135M-Instruct learns with LoRA in one silo, at each ε.

It answers a generated customer's message with the name of a team. The held-out messages are new combinations of the
same phrases. The budget is that of a job with four rounds that publishes its loss.
"""

import itertools
import random
import tempfile
from types import SimpleNamespace
from typing import Any

import torch
from peft import LoraConfig, get_peft_model
from transformers import (
    AutoModelForCausalLM,
    AutoTokenizer,
    DataCollatorForSeq2Seq,
    PrinterCallback,
    Trainer,
    TrainerCallback,
    TrainingArguments,
)

from umbel.core.example_dp import make_dp_sgd_settings
from umbel.privacy.noise import Noise
from umbel.privacy.terms import TightNoiseTerms
from umbel.script.privacy import ScriptPrivacy
from umbel.script.trainers.private_steps import PrivateSteps
from umbel.script.trainers.run import RunState

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
TRAINING, HELD_OUT, ROUNDS = 384, 48, 4
PLAIN = {"per_device_train_batch_size": 8, "learning_rate": 1e-3}  # as in the template
PRIVATE = {"per_device_train_batch_size": 48, "learning_rate": 1e-2}
TEAMS = {
    "card": ("my card is blocked", "I lost my card", "my card has expired", "the card was declined"),
    "loan": ("I need a loan", "my loan rate rose", "I want to repay early", "my mortgage ends"),
    "fraud": ("I was scammed", "someone took my money", "I got a fake call", "my account was hacked"),
    "app": ("the app crashes", "I cannot log in", "the app is slow", "the update failed"),
}
OPENINGS = ("Hello,", "Hi,", "Help,", "Sorry,", "Well,", "Urgent:")
ENDINGS = ("today.", "again.", "now.", "this week.", "sadly.")


def make_rows(tokenizer: Any) -> list[dict[str, list[int]]]:
    rows = []
    for team, phrases in TEAMS.items():
        answer = [*tokenizer.encode(f" Ask the {team} team."), tokenizer.eos_token_id]
        for words in itertools.product(OPENINGS, phrases, ENDINGS):
            prompt = tokenizer.encode(" ".join(words))
            rows.append({"input_ids": prompt + answer, "labels": [-100] * len(prompt) + answer})
    random.Random(0).shuffle(rows)
    return rows


def make_trainer(folder: str, settings: dict[str, Any]) -> Any:
    torch.manual_seed(0)
    tokenizer = AutoTokenizer.from_pretrained(MODEL)
    rows = make_rows(tokenizer)
    adapters = LoraConfig(r=8, lora_alpha=16, target_modules="all-linear", task_type="CAUSAL_LM")
    quiet = {"save_strategy": "no", "report_to": "none", "disable_tqdm": True, "use_cpu": True}
    trainer = Trainer(
        get_peft_model(AutoModelForCausalLM.from_pretrained(MODEL, dtype=torch.float32), adapters),
        TrainingArguments(folder, num_train_epochs=1, **settings, **quiet),
        DataCollatorForSeq2Seq(tokenizer),
        rows[:TRAINING],
        rows[-HELD_OUT:],
    )
    trainer.remove_callback(PrinterCallback)
    return trainer


def train_privately(trainer: Any, epsilon: float) -> None:
    dp_sgd = make_dp_sgd_settings(Noise(TightNoiseTerms("Example", epsilon, 1e-5, 1.0, ROUNDS, ROUNDS)), {})
    run: Any = SimpleNamespace(state=RunState.TRAINING, privacy=ScriptPrivacy(dp_sgd, "a", 0), send_remark=print)
    steps = PrivateSteps(run, trainer)

    class Rounds(TrainerCallback):  # type: ignore[misc]
        def on_step_begin(self, args: Any, state: Any, control: Any, **_: Any) -> None:
            done, step = divmod(state.global_step, state.max_steps // ROUNDS)
            if not step:
                if done:
                    steps.confirm_round()
                steps.begin_round(done + 1, state.max_steps // ROUNDS)

    trainer.add_callback(Rounds())
    with steps.attached():
        trainer.train()


def run() -> None:
    print("training | held-out loss")
    with tempfile.TemporaryDirectory() as folder:
        for epsilon in (3.0, 8.0):
            trainer = make_trainer(folder, PRIVATE)
            train_privately(trainer, epsilon)
            print(f"epsilon {epsilon:g} | {trainer.evaluate()['eval_loss']:.2f}", flush=True)
        trainer = make_trainer(folder, PLAIN)
        print(f"none | {trainer.evaluate()['eval_loss']:.2f}", flush=True)
        trainer.train()
        print(f"without privacy | {trainer.evaluate()['eval_loss']:.2f}")
