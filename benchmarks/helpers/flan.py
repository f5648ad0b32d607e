"""The pretrained workload of `large_models.py`: all weights of a T5 model learn to add, one batch in each round."""

from typing import Any

import torch
from transformers import AutoModelForSeq2SeqLM, AutoTokenizer

import umbel


def network(ctx: umbel.Context) -> Any:
    return AutoModelForSeq2SeqLM.from_pretrained(ctx.config["base"], dropout_rate=0.0)


def batch_of(base: str, first: int) -> dict[str, torch.Tensor]:
    numbers = range(first, first + 6)
    questions, answers = [f"{n} plus 2?" for n in numbers], [f"Sum: {n + 2}" for n in numbers]
    return dict(AutoTokenizer.from_pretrained(base)(questions, text_target=answers, padding=True, return_tensors="pt"))


def data(ctx: umbel.Context) -> tuple[Any, Any]:
    batches = [batch_of(ctx.config["base"], 1 if ctx.silo == "s0" else 7)]
    return batches, batches


def train(model: Any, batches: Any, ctx: umbel.Context) -> None:
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    for batch in batches:
        model(**batch).loss.backward()
        optimizer.step()
        optimizer.zero_grad()


def evaluate(model: Any, batches: Any, ctx: umbel.Context | None = None) -> dict[str, float]:
    (batch,) = batches
    with torch.no_grad():
        return {"loss": float(model(**batch).loss)}


app = umbel.torch.federate(network, train, evaluate, data)
