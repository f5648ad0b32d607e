"""The part ``lora`` of `dp_sgd.py`: a step of LoRA in a private `Trainer`, against Opacus and against plain training.

The model has the width of SmolLM2-135M, with a fifth of its layers and of its vocabulary. The ways take turns on the
same 16 texts, on one thread. Memory is what a step adds to the process at its peak, so this needs Linux.
"""

import copy
import ctypes
import gc
import re
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch
from opacus import PrivacyEngine
from peft import LoraConfig, get_peft_model
from torch.nn.functional import cross_entropy, pad
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import DataLoader, TensorDataset
from transformers import LlamaConfig, LlamaForCausalLM, Trainer, TrainingArguments

from umbel.core.example_dp import make_dp_sgd_settings
from umbel.privacy.noise import Noise
from umbel.privacy.terms import NoiseTerms
from umbel.script.privacy import ScriptPrivacy
from umbel.script.trainers.private_steps import PrivateSteps
from umbel.script.trainers.run import RunState

BATCH, VOCABULARY, TURNS = 16, 9830, 2
GROUP_TOKENS = 384  # of texts of similar length, with their padding
Rows = list[dict[str, torch.Tensor]]
Step = Callable[[], object]


def make_model() -> Any:
    torch.manual_seed(0)
    sizes = {"hidden_size": 576, "intermediate_size": 1536, "num_attention_heads": 9, "num_key_value_heads": 3}
    config = LlamaConfig(vocab_size=VOCABULARY, num_hidden_layers=6, tie_word_embeddings=True, use_cache=False, **sizes)
    return get_peft_model(LlamaForCausalLM(config), LoraConfig(r=8, target_modules="all-linear", task_type="CAUSAL_LM"))


def collate(rows: Rows) -> dict[str, torch.Tensor]:
    ids = pad_sequence([row["input_ids"] for row in rows], batch_first=True)
    return {"input_ids": ids, "attention_mask": (ids > 0).long(), "labels": ids.masked_fill(ids == 0, -100)}


def group_by_length(rows: Rows) -> list[Rows]:
    groups: list[Rows] = [[]]
    for row in sorted(rows, key=lambda row: len(row["input_ids"])):
        if groups[-1] and (len(groups[-1]) + 1) * len(row["input_ids"]) > GROUP_TOKENS:
            groups.append([])
        groups[-1].append(row)
    return groups


def make_optimizer(model: Any) -> torch.optim.Optimizer:
    return torch.optim.AdamW([parameter for parameter in model.parameters() if parameter.requires_grad], 1e-4)


def plain_step(model: Any, parts: list[Rows]) -> Step:
    optimizer = make_optimizer(model)

    def step() -> None:
        for part in parts:
            model(**collate(part)).loss.backward()
        optimizer.step()
        optimizer.zero_grad()

    return step


def opacus_step(model: Any, parts: list[Rows]) -> Step:
    loader = DataLoader(TensorDataset(torch.zeros(100 * BATCH)), BATCH)
    model, optimizer, _ = PrivacyEngine().make_private(
        module=model, optimizer=make_optimizer(model), data_loader=loader, noise_multiplier=1.0, max_grad_norm=1.0
    )

    def step() -> None:
        for part in parts:
            optimizer.signal_skip_step(part is not parts[-1])  # as its BatchMemoryManager does
            batch = collate(part)
            labels = pad(batch.pop("labels")[:, 1:], (0, 1), value=-100)
            losses = cross_entropy(model(**batch).logits.flatten(0, 1), labels.flatten(), reduction="none")
            (losses.view(labels.shape).sum(1) / (labels >= 0).sum(1)).mean().backward()
            optimizer.step()
            optimizer.zero_grad()

    return step


def umbel_step(model: Any, rows: Rows, folder: str) -> Step:
    """With secret noise. The batch size is the number of rows, so each Poisson batch has them all."""
    arguments = TrainingArguments(folder, per_device_train_batch_size=BATCH, use_cpu=True, report_to="none")
    trainer = Trainer(model, arguments, train_dataset=rows, data_collator=collate)
    dp_sgd = make_dp_sgd_settings(Noise(NoiseTerms("Example", 8.0, 1e-5, 1.0, 1, 0)), {})
    run: Any = SimpleNamespace(state=RunState.TRAINING, privacy=ScriptPrivacy(dp_sgd, "a", 0))
    optimizer = make_optimizer(model)

    def step() -> None:
        steps = PrivateSteps(run, trainer)
        with steps.attached():
            steps.begin_round(1, 1)
            trainer.training_step(model)
            optimizer.step()
            model.zero_grad()

    return step


def read_mebibytes(field: str) -> float:
    found = re.search(rf"{field}:\s+(\d+)", Path("/proc/self/status").read_text())
    assert found
    return int(found[1]) / 1024


def measure(step: Step) -> tuple[float, float]:
    """Returns the CPU seconds, and the added MiB."""
    gc.collect()
    ctypes.CDLL(None).malloc_trim(0)
    Path("/proc/self/clear_refs").write_text("5")  # resets the peak
    before, began = read_mebibytes("VmRSS"), time.process_time()
    step()
    return time.process_time() - began, read_mebibytes("VmHWM") - before


def compare(base: Any, lengths: list[int], folder: str) -> None:
    def fresh() -> Any:
        return copy.deepcopy(base, {id(it): it for it in base.parameters() if not it.requires_grad}).train()

    rows = [{"input_ids": torch.randint(1, VOCABULARY, (length,))} for length in lengths]
    steps = {
        "Umbel": umbel_step(fresh(), rows, folder),
        "Opacus, one padded batch": opacus_step(fresh(), [rows]),
        "Opacus, sorted by hand": opacus_step(fresh(), group_by_length(rows)),
        "no privacy, no padding": plain_step(fresh(), [[row] for row in rows]),
        "no privacy, sorted by hand": plain_step(fresh(), group_by_length(rows)),
    }
    turns = [[measure(step) for step in steps.values()] for _ in range(TURNS)]
    best = np.min(turns, axis=0)
    print(f"{min(lengths)} to {max(lengths)} tokens, {statistics.fmean(lengths):.0f} on average | CPU s | added MiB")
    for name, (seconds, memory), (time_ratio, memory_ratio) in zip(steps, best, best[0] / best, strict=True):
        print(f"{name} | {seconds:.2f} (Umbel: {time_ratio:.2f} x) | {memory:.0f} ({memory_ratio:.2f} x)", flush=True)


def run() -> None:
    base = make_model()
    mixed = np.clip(np.random.default_rng(0).lognormal(4.2, 0.8, BATCH), 12, 256).astype(int).tolist()
    with tempfile.TemporaryDirectory() as folder:
        for lengths in (mixed, [16] * BATCH):
            compare(base, lengths, folder)
