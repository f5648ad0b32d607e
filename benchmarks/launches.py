"""The operators that a step of DP-SGD launches on a GPU, and how often it waits for the GPU. It needs no GPU.

    python benchmarks/launches.py [--only trainer clients] [--gibibytes N]

Umbel is told that the CPU is a GPU with the memory of an H200, and so takes a GPU's code paths. A launch is an operator
that computes or copies, and a wait one that needs a value on the host. Both are counted at torch's dispatcher. The
models are narrow, which changes neither count, and the memory shrinks with them.

- ``trainer``: `SFTTrainer` with its defaults and LoRA on all linear layers, for 30 layers and 64 texts of 16 to 768
  tokens. On a real GPU, TRL's loss selects the labeled tokens by a mask, which adds waits for each text.
- ``clients``: a ResNet-18 with GroupNorm and batches of 256, with the secret noise, SGD and the guard of the module.
"""

import argparse
import functools
import sys
import tempfile
from collections.abc import Callable
from itertools import pairwise, starmap
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy as np
import torch
from helpers import aims
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, TensorDataset

from umbel.core.example_dp import make_dp_sgd_settings
from umbel.frameworks.torch.dp_sgd import buckets
from umbel.frameworks.torch.dp_sgd.declared_training import DeclaredTraining
from umbel.frameworks.torch.dp_sgd.training import PrivateTraining, RoundNoise
from umbel.privacy.noise import Noise
from umbel.privacy.terms import NoiseTerms
from umbel.script.privacy import ScriptPrivacy
from umbel.script.trainers.run import RunState
from umbel.sdk.call import Call
from umbel.sdk.context import Context, changed

sys.path += [str(Path(__file__).parents[1] / "tests"), f"{sys.prefix}/trl"]
from gpu_paths import GIB, as_on_gpu, count_costs  # type: ignore[import-not-found]

H200_GIBIBYTES = 140
LENGTHS = np.clip(np.random.default_rng(0).lognormal(5, 0.7, 64), 16, 768).astype(int).tolist()
NARROWER = 16  # the ResNet has a sixteenth of its width, and so 1/256 of its weights


def make_settings() -> Any:
    return make_dp_sgd_settings(Noise(NoiseTerms("Example", 8.0, 1e-5, 1.0, 1, 0)), {})


def count(work: Callable[[], object]) -> tuple[int, int]:
    with count_costs() as costs:
        work()
    return costs.launches, costs.waits


def show(name: str, counts: tuple[int, int], limits: tuple[int, int] | None) -> None:
    print(f"{name} | {counts[0]:,} launches | {counts[1]:,} waits", flush=True)
    for what, found, limit in zip(("launches", "waits"), counts, limits or (), strict=False):
        aims.require(f"    {what}", found, at_most=limit)


def make_sft_trainer(model: Any, lengths: list[int], folder: str) -> Any:
    """The batch size is the number of texts, so each Poisson batch has them all."""
    import datasets
    import peft
    import tokenizers
    import transformers
    import trl

    datasets.disable_progress_bars()
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({"pad": 0, "end": 1}, "pad"))
    random = np.random.default_rng(1)
    trainer = trl.SFTTrainer(
        model,
        trl.SFTConfig(folder, per_device_train_batch_size=len(lengths), use_cpu=model.device.type == "cpu"),
        train_dataset=datasets.Dataset.from_list([{"input_ids": random.integers(2, 64, n).tolist()} for n in lengths]),
        processing_class=transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="pad", eos_token="end"),
        peft_config=peft.LoraConfig(r=min(16, model.config.hidden_size // 4), target_modules="all-linear"),
    )
    # `train` would do these two.
    trainer.model.activation_checkpointing_enable(trainer.args.gradient_checkpointing_kwargs)
    trainer.accelerator.prepare_model(trainer.model).train()
    return trainer


def count_trainer(folder: str, *, checks_aims: bool) -> None:
    import transformers

    from umbel.script.trainers.private_steps import PrivateSteps

    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_attention_heads": 2, "num_key_value_heads": 1}
    config = transformers.LlamaConfig(vocab_size=64, num_hidden_layers=30, max_position_embeddings=1024, **sizes)
    trainer = make_sft_trainer(transformers.LlamaForCausalLM(config), LENGTHS, folder)
    run: Any = SimpleNamespace(state=RunState.TRAINING, privacy=ScriptPrivacy(make_settings(), "a", 0))
    steps = PrivateSteps(run, trainer)
    optimizer = torch.optim.AdamW([weight for weight in trainer.model.parameters() if weight.requires_grad], fused=True)
    draw, noises = RoundNoise.draw_for_step, []

    def draw_and_count(*args: Any) -> Any:
        with count_costs() as costs:
            noise = draw(*args)
        noises.append((costs.launches, costs.waits))
        return noise

    with steps.attached(), mock.patch.object(RoundNoise, "draw_for_step", draw_and_count):
        steps.begin_round(1, 1)
        launches, waits = count(lambda: trainer.training_step(trainer.model))
        (noise,) = noises
        show("SFTTrainer, clipped sum", (launches - noise[0], waits - noise[1]), (70_000, 400) if checks_aims else None)
        show("SFTTrainer, noise", noise, None)
        optimizer.step()  # creates its state
        show("SFTTrainer, fused AdamW and the guard of the module", count(optimizer.step), None)


class Block(nn.Module):  # type: ignore[misc]
    def __init__(self, before: int, after: int) -> None:
        super().__init__()
        self.main = nn.Sequential(
            *convolve(before, after, 3, after // before), nn.ReLU(), *convolve(after, after, 3, 1)
        )
        self.skip = nn.Sequential(*convolve(before, after, 1, 2)) if after > before else nn.Identity()

    def forward(self, images: torch.Tensor) -> torch.Tensor:
        return (self.main(images) + self.skip(images)).relu()


def convolve(before: int, after: int, size: int, stride: int) -> list[nn.Module]:
    return [nn.Conv2d(before, after, size, stride, size // 2, bias=False), nn.GroupNorm(2, after)]


def make_resnet(narrower: int) -> nn.Module:
    widths = [width // narrower for width in (64, 64, 64, 128, 128, 256, 256, 512, 512)]
    stem = [*convolve(3, widths[0], 7, 2), nn.ReLU(), nn.MaxPool2d(3, 2, 1)]
    head = [nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(widths[-1], 10)]
    return nn.Sequential(*stem, *starmap(Block, pairwise(widths)), *head)


def classify(model: nn.Module, batch: Any) -> torch.Tensor:
    images, labels = (column.to(next(model.parameters()).device) for column in batch)
    return cross_entropy(model(images), labels)


def run_client(model: nn.Module, steps: int, measure: Callable[[Callable[[], None]], Any], *, declared: bool) -> Any:
    """Returns the measurement of the last of some steps, each on the same 256 images."""
    loader = DataLoader(TensorDataset(torch.randn(256, 3, 32, 32), torch.randint(10, (256,))), 256)
    settings = make_settings()
    ctx = changed(Context(silo="a", round=1), Call(dp_sgd=settings))
    optimizer = torch.optim.SGD(model.parameters(), 0.1, foreach=True)  # as on a GPU
    batches: Any
    if declared:
        training = DeclaredTraining(ctx, model, loader, None, (1, steps), classify)
        guard, batches, set_gradients = training.guarded(), training.batches, training.set_gradients
    else:
        own = PrivateTraining(ctx, settings, loader, (1, steps), is_mean=True)
        guard, batches, set_gradients = own.epoch(model), own.batches, lambda batch: classify(model, batch).backward()

    def step(batch: Any) -> None:
        set_gradients(batch)
        optimizer.step()
        optimizer.zero_grad()

    with guard:
        return [measure(functools.partial(step, batch)) for _ in range(steps) for batch in batches][-1]


def count_clients(memory: int, *, checks_aims: bool) -> None:
    smaller = NARROWER**2
    with as_on_gpu(memory // smaller), mock.patch.object(buckets, "BUCKET_VALUES", buckets.BUCKET_VALUES // smaller):
        for name, limits in {"federate_loss": (2_500, 5), "federate": (3_200, 200)}.items():
            counts = run_client(make_resnet(NARROWER), 2, count, declared=name == "federate_loss")
            show(f"ResNet-18, {name}", counts, limits if checks_aims else None)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=["trainer", "clients"], default=["trainer", "clients"])
    parser.add_argument(
        "--gibibytes", type=int, default=H200_GIBIBYTES, help="of the GPU; the aims are for the default"
    )
    options = parser.parse_args()
    memory, checks_aims = options.gibibytes * GIB, options.gibibytes == H200_GIBIBYTES
    if "clients" in options.only:
        count_clients(memory, checks_aims=checks_aims)
    if "trainer" in options.only:
        # SmolLM2-135M is 72 times as wide.
        with tempfile.TemporaryDirectory() as folder, as_on_gpu(memory // 72):
            count_trainer(folder, checks_aims=checks_aims)


if __name__ == "__main__":
    main()
