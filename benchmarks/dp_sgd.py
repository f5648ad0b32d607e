"""Umbel's DP-SGD against plain Opacus.

    python benchmarks/dp_sgd.py [--only steps|ghost|noise|accuracy|lora|backbone|language]

``steps``: CPU time of a step, on one thread. ``ghost``: the same for an MLP of 2 million weights, against Opacus's
ghost clipping. ``accuracy``: one silo's accuracy on the digits at equal ε, as a mean over seeds. ``backbone``: a new
head on a frozen, pretrained ResNet-18; it runs only if asked for, needs timm, and downloads the weights.
``noise``: CPU time of secret noise, and the part of it that stays on the host if a GPU does the transform.
``lora``: CPU time and memory of a private `Trainer`'s step on texts. ``language``: a language model's held-out loss at
each ε; it runs only if asked for, and downloads the weights.
"""

import argparse
import statistics
import time
import warnings
from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from opacus import PrivacyEngine
from sklearn.datasets import load_digits
from torch import nn
from torch.nn.functional import cross_entropy, interpolate
from torch.utils.data import DataLoader, TensorDataset

import umbel
from umbel.client.initial import make
from umbel.core.example_dp import make_dp_sgd_settings
from umbel.privacy import randomness, torch_noise
from umbel.privacy.noise import Noise
from umbel.privacy.terms import NoiseTerms, TightNoiseTerms
from umbel.sdk.call import Call
from umbel.sdk.context import changed

DELTA, ROUNDS, SEEDS = 1e-5, 10, 10
Factory = Callable[[], nn.Module]


def mlp() -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Linear(784, 128), nn.ReLU(), nn.Linear(128, 10))


def cnn() -> nn.Module:
    first = [nn.Conv2d(1, 16, 8, 2, 3), nn.ReLU(), nn.MaxPool2d(2, 1)]
    second = [nn.Conv2d(16, 32, 4, 2), nn.ReLU(), nn.MaxPool2d(2, 1)]
    return nn.Sequential(*first, *second, nn.Flatten(), nn.Linear(512, 32), nn.ReLU(), nn.Linear(32, 10))


def linear() -> nn.Module:
    model = nn.Linear(64, 10, bias=False)
    nn.init.zeros_(model.weight)
    return model


def resnet() -> nn.Module:
    import timm  # type: ignore[import-not-found,unused-ignore]

    backbone = timm.create_model("resnet18.a1_in1k", pretrained=True, num_classes=0)
    head = nn.Linear(512, 10)
    return nn.Sequential(backbone.requires_grad_(False).eval(), nn.LayerNorm(512, elementwise_affine=False), head)


def loss(model: nn.Module, batch: Any) -> torch.Tensor:
    return cross_entropy(model(batch[0]), batch[1])


def sgd(model: nn.Module, rate: float) -> torch.optim.Optimizer:
    return torch.optim.SGD([it for it in model.parameters() if it.requires_grad], rate)


def epoch(model: nn.Module, batches: Any, optimizer: torch.optim.Optimizer) -> None:
    for batch in batches:
        optimizer.zero_grad()
        loss(model, batch).backward()
        optimizer.step()


def client(factory: Factory, loader: Any, rate: float, declared: bool = True) -> umbel.Client:
    if declared:
        return umbel.torch.federate_loss(factory, partial(sgd, rate=rate), loss, dict.fromkeys, lambda: (loader, None))
    return umbel.torch.federate(
        factory, lambda model, batches: epoch(model, batches, sgd(model, rate)), dict.fromkeys, lambda: (loader, None)
    )


def by_umbel(app: umbel.Client, terms: NoiseTerms) -> dict[str, torch.Tensor]:
    """Returns the weights after a job of one silo, with secret noise. A client that has trained starts from there."""
    arrays = make(app, 0, {}).arrays
    for round_ in range(1, terms.rounds + 1):
        context = changed(umbel.Context(silo="a", round=round_), Call(dp_sgd=make_dp_sgd_settings(Noise(terms), {})))
        arrays = {name: array.copy() for name, array in app.fit(arrays, context).parameters.items()}
    return {name: torch.from_numpy(array) for name, array in arrays.items()}


def by_opacus(model: nn.Module, loader: Any, rate: float, noise: float, epochs: int) -> nn.Module:
    private, optimizer, batches = PrivacyEngine().make_private(
        module=model, optimizer=sgd(model, rate), data_loader=loader, noise_multiplier=noise, max_grad_norm=1.0
    )
    for _ in range(epochs):
        epoch(private, batches, optimizer)
    return model


def cpu_seconds(call: Callable[[], object]) -> float:
    began = time.process_time()
    call()
    return time.process_time() - began


def steps() -> None:
    loader = DataLoader(TensorDataset(torch.randn(2560, 1, 28, 28), torch.randint(10, (2560,))), 256)
    terms = NoiseTerms("Example", 1.0, DELTA, 1.0, 1, 0)
    print("CPU ms of a step, batches of 256 | Opacus | federate_loss | federate, with its trial")
    for factory in (mlp, cnn):
        calls = [lambda factory=factory: by_opacus(factory(), loader, 0.1, 1.0, 1)]
        calls += [partial(by_umbel, client(factory, loader, 0.1, declared), terms) for declared in (True, False)]
        seconds = [min(it) for it in zip(*([cpu_seconds(call) for call in calls] for _ in range(3)), strict=True)]
        shown = (f"{1000 * it / len(loader):.0f} ({it / seconds[0]:.2f} x)" for it in seconds)
        print(factory.__name__, *shown, sep=" | ", flush=True)


def ghost() -> None:
    def wide() -> nn.Module:
        return nn.Sequential(nn.Linear(784, 1024), nn.ReLU(), nn.Linear(1024, 1184), nn.ReLU(), nn.Linear(1184, 10))

    def by_ghost_clipping() -> None:
        model, optimizer, criterion, batches = PrivacyEngine().make_private(
            module=(plain := wide()),
            optimizer=sgd(plain, 0.1),
            criterion=nn.CrossEntropyLoss(),
            data_loader=loader,
            noise_multiplier=1.0,
            max_grad_norm=1.0,
            grad_sample_mode="ghost",
        )
        for x, y in batches:
            optimizer.zero_grad()
            criterion(model(x), y).backward()
            optimizer.step()

    loader = DataLoader(TensorDataset(torch.randn(5120, 784), torch.randint(10, (5120,))), 256)
    by_loss = partial(by_umbel, client(wide, loader, 0.1), NoiseTerms("Example", 1.0, DELTA, 1.0, 1, 0))
    turns = [(cpu_seconds(by_ghost_clipping), cpu_seconds(by_loss)) for _ in range(3)]
    theirs, own = map(min, zip(*turns, strict=True))
    print("CPU ms of a step, batches of 256 | Opacus, ghost clipping | federate_loss")
    print(f"wide mlp | {1000 * theirs / len(loader):.0f} | {1000 * own / len(loader):.0f} ({own / theirs:.2f} x)")


def noise() -> None:
    count = 8_000_000
    staging = torch.empty(2 * torch_noise.GPU_BLOCK, dtype=torch.int64)

    def supply_device() -> None:
        """The copy stands for the one that a GPU's driver makes before a transfer."""
        for words in randomness.draw_words(2 * count, len(staging)):
            staging[: len(words)] = torch.from_numpy(words)

    calls: dict[str, Callable[[], object]] = {
        "transform in NumPy": partial(randomness.normal, count),
        "transform in torch": partial(torch_noise.secret_normal, [count], 1.0, torch.float32, torch.device("cpu")),
        "the host's share with a GPU": supply_device,
    }
    seconds = [min(cpu_seconds(call) for _ in range(3)) for call in calls.values()]
    print("secret noise | CPU ns for each weight")
    for name, spent in zip(calls, seconds, strict=True):
        print(f"{name} | {1e9 * spent / count:.1f} ({spent / seconds[0]:.2f} x)")


def digits() -> tuple[torch.Tensor, torch.Tensor, torch.Tensor]:
    """Returns the images, the labels, and which are held out."""
    images, labels = load_digits(return_X_y=True)
    x = torch.tensor(images / 16, dtype=torch.float32)
    return x - x.mean(1, keepdim=True), torch.tensor(labels), torch.arange(len(labels)) % 5 == 0


def right(model: nn.Module, x: torch.Tensor, y: torch.Tensor, weights: dict[str, torch.Tensor] | None = None) -> float:
    model.load_state_dict(weights or {}, strict=False)
    with torch.no_grad():
        return 100 * float((model(x).argmax(1) == y).float().mean())


def accuracy() -> None:
    from opacus.accountants.utils import get_noise_multiplier

    x, y, held = digits()
    loader, rate = DataLoader(TensorDataset(x[~held], y[~held]), 240), 2.0
    print("accuracy in %, mean and standard error | Opacus (PRV) | accounting: PLD | accounting: Renyi")
    for epsilon in (1.0, 3.0):
        sampling = {"sample_rate": 1 / len(loader), "steps": ROUNDS * len(loader), "accountant": "prv"}
        noise = get_noise_multiplier(target_epsilon=epsilon, target_delta=DELTA, **sampling)
        found = [[right(by_opacus(linear(), loader, rate, noise, ROUNDS), x[held], y[held]) for _ in range(SEEDS)]]
        for kind in (TightNoiseTerms, NoiseTerms):
            terms = kind("Example", epsilon, DELTA, 1.0, ROUNDS, 0)
            trained = (by_umbel(client(linear, loader, rate), terms) for _ in range(SEEDS))
            found.append([right(linear(), x[held], y[held], weights) for weights in trained])
        shown = (f"{statistics.fmean(it):.1f} ± {statistics.stdev(it) / SEEDS**0.5:.1f}" for it in found)
        print(f"epsilon {epsilon:g}", *shown, sep=" | ", flush=True)


def backbone() -> None:
    x, y, held = digits()
    images = interpolate(3 * x.view(-1, 1, 8, 8), size=48, mode="bilinear").expand(-1, 3, -1, -1)
    app = client(resnet, DataLoader(TensorDataset(images[~held], y[~held]), 240), 1.0)
    weights = by_umbel(app, TightNoiseTerms("Example", 8.0, DELTA, 1.0, 5, 0))
    print(f"ResNet-18, epsilon 8, 5 epochs: {right(resnet(), images[held], y[held], weights):.1f} %")


def lora() -> None:
    import private_lora  # the other parts start faster without transformers

    private_lora.run()


def language() -> None:
    import private_language

    private_language.run()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    usual, on_request = (steps, ghost, noise, accuracy, lora), (backbone, language)
    parser.add_argument("--only", choices=[part.__name__ for part in usual + on_request])
    only = parser.parse_args().only
    torch.set_num_threads(1)
    warnings.simplefilter("ignore", UserWarning)  # Opacus warns of its random numbers and its hooks
    for part in usual + on_request:
        if only == part.__name__ or (only is None and part in usual):
            part()


if __name__ == "__main__":
    main()
