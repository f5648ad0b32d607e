"""The workload of slow_links.py: all weights of a language model learn chapters of Python's reference."""

import time
from pydoc_data.topics import topics
from typing import Any

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

import umbel

LENGTH, ROWS, HELD_OUT = 64, 2, 12  # tokens in a row, rows in a batch, batches of each silo


def examples(ctx: umbel.Context) -> tuple[Any, Any]:
    text = " ".join(" ".join(sorted(set(topics.values()))[int(ctx.silo[1:]) :: 2]).split())
    tokens = torch.tensor(AutoTokenizer.from_pretrained(ctx.config["model"])(text, verbose=False)["input_ids"])
    rows = tokens[: len(tokens) // LENGTH * LENGTH].view(-1, LENGTH)
    rows = rows[torch.randperm(len(rows), generator=torch.Generator().manual_seed(0))]
    return tuple(torch.utils.data.DataLoader(part, ROWS) for part in (rows[ROWS * HELD_OUT :], rows[: ROWS * HELD_OUT]))


def train(model: Any, batches: Any) -> dict[str, float]:
    began, optimizer = time.monotonic(), torch.optim.AdamW(model.parameters(), 2e-5)
    for tokens in batches:
        optimizer.zero_grad()
        model(tokens, labels=tokens).loss.backward()
        optimizer.step()
    return {"seconds": time.monotonic() - began}


def evaluate(model: Any, batches: Any) -> dict[str, float]:
    return {"loss": sum(model(tokens, labels=tokens).loss.item() for tokens in batches) / HELD_OUT}


def network(ctx: umbel.Context) -> Any:
    return AutoModelForCausalLM.from_pretrained(ctx.config["model"])


app = umbel.torch.federate(network, train, evaluate, examples, steps=lambda ctx: ctx.config["steps"])
