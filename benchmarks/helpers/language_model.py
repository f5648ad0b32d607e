"""The workload of adapters.py: a step of fine-tuning distilgpt2, as a client, or as a plain script if it is run."""

import os
import re
from pathlib import Path
from typing import Any

import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM

import umbel

BATCHES = [torch.arange(32).view(2, 16)]


def network(frozen: bool) -> Any:
    model = AutoModelForCausalLM.from_pretrained("distilbert/distilgpt2")
    return get_peft_model(model, LoraConfig(target_modules="all-linear")) if frozen else model


def train(model: Any, batches: Any) -> None:
    optimizer = torch.optim.SGD([p for p in model.parameters() if p.requires_grad], 1e-3)
    for tokens in batches:
        optimizer.zero_grad()
        model(tokens, labels=tokens).loss.backward()
        optimizer.step()


def evaluate(model: Any, batches: Any) -> dict[str, float]:
    """In a silo, the parent is the process that talks to the server."""
    (tokens,) = batches
    loss = model(tokens, labels=tokens).loss.item()
    return {"loss": loss, "training": peak(os.getpid()), "network": peak(os.getppid())}


def peak(process: int) -> float:
    """Returns the most memory that a process has had, in MB."""
    (kibibytes,) = re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{process}/status").read_text())
    return int(kibibytes) * 1024 / 1e6


app = umbel.torch.federate(lambda ctx: network(ctx.config["frozen"]), train, evaluate, lambda: (BATCHES, BATCHES))

if __name__ == "__main__":
    plain = network(frozen=True)
    for _ in range(2):
        train(plain.train(), BATCHES)
        with torch.no_grad():
            measured = evaluate(plain.eval(), BATCHES)
    print(measured["training"], sum(p.nbytes for p in plain.parameters() if not p.requires_grad) / 1e6)
