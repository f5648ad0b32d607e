"""A script for which Umbel cannot ensure DP-SGD is refused with the line to write, and nothing is vouched for."""

import copy
import itertools
import sys

import pytest
import torch
from opacus import PrivacyEngine
from torch import nn
from torch.nn.functional import cross_entropy, linear
from torch.utils.data import ChainDataset, DataLoader, WeightedRandomSampler

import umbel

from .scripts import DATA, TOKENS, Silo, mean, network, script, sgd

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]


class Positions(nn.Module):
    """As in GPT-2, one row of positions serves the whole batch."""

    def __init__(self):
        super().__init__()
        self.words, self.places = nn.Embedding(9, 3), nn.Embedding(4, 3)

    def forward(self, x):
        return (self.words(x) + self.places(torch.arange(4)[None])).mean(1)


class Counter(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("positive", torch.tensor(0))

    def forward(self, x):
        self.positive += (x > 0).sum()
        return x


def mixup(model, x, y):
    return mean(model, 0.9999 * x + 0.0001 * x[torch.randperm(len(x))], y)


def with_opacus(model, batches):
    with pytest.warns(UserWarning, match="Secure RNG"):
        engine = PrivacyEngine()
    private, _, loader = engine.make_private(
        module=model, optimizer=sgd(model), data_loader=batches, noise_multiplier=1, max_grad_norm=1
    )
    script()(private, loader)


def own_epochs(model, batches):
    for _ in range(2):
        script()(model, batches)


def twice(model, x, y):
    mean(model, x, y).backward()
    return mean(model, x, y)


def hooked(model, x, y):
    model[0].weight.register_hook(torch.sign)
    return mean(model, x, y)


def plateau(model, batches):
    script()(model, batches)
    torch.optim.lr_scheduler.ReduceLROnPlateau(sgd(model)).step(0.3)


def learned_scale(model, batches):
    scale = nn.Parameter(torch.ones(()))
    script(lambda model, x, y: scale * mean(model, x, y), lambda model: torch.optim.Adam([scale]))(model, batches)


def peeks(model, batches):
    script()(model, batches)
    features, _ = batches.dataset[0]
    model[0].bias.data += features[:4]


def forgives(model, batches):
    for x, y in batches:
        try:
            (mean(model, x, y) + (model[0].weight.sum() if model[0].weight.grad is not None else 0)).backward()
        except Exception:
            continue


def root_in_bfloat16(model, x, y):
    """All errors are about 120, so the root of their mean differs little between batches."""
    with torch.autocast("cpu", torch.bfloat16):
        predicted = model(x)
    return (predicted.float() - 120 - y[:, None]).square().mean().sqrt()


def sign_of_the_batch(model, x, y):
    """Each example's gradient has the same norm in every batch, but not the same direction."""
    return (model(x)[:, 0] * (1000 * x.sum()).sin().sign()).mean()


def words(*layers):
    return {"model": lambda: nn.Sequential(*layers, nn.Flatten()), "loader": DataLoader(TOKENS, 16)}


def losing(loss):
    return {"train": script(loss)}


BEFORE_ROUND_1 = {
    "list": ({"loader": [DATA.tensors]}, "DataLoader(dataset, batch_size=…)"),
    "stream": ({"loader": DataLoader(ChainDataset([]), 4)}, "an IterableDataset"),
    "sampler": ({"loader": DataLoader(DATA, 4, sampler=WeightedRandomSampler([1] * 48, 48))}, "remove the sampler"),
    "ranks": ({"world_size": 2}, "has 2 ranks"),
    "BatchNorm": ({"model": lambda: network(nn.BatchNorm1d(4, affine=False, track_running_stats=False))}, "GroupNorm"),
    "LSTM": ({"model": lambda: nn.LSTM(6, 3)}, "federate_loss"),
    "training BatchNorm": ({"model": lambda: network(nn.BatchNorm1d(4).requires_grad_(False))}, "`.eval()`"),
    "buffer": ({"model": lambda: network(Counter())}, "changed outside"),
    "sparse": (words(nn.Embedding(9, 3, sparse=True)), "sparse=True"),
    "max_norm": (words(nn.Embedding(9, 3, max_norm=0.1)), "'0.weight' changed outside"),
    "positions": ({"model": Positions, "loader": DataLoader(TOKENS, 16)}, "Embedding 'places' must take"),
    "more rows": (losing(lambda model, x, y: mean(model, x.repeat(2, 1), y.repeat(2))), "one row per example"),
    "fixed size": (losing(lambda model, x, y: mean(model, x.view(16, 6), y)), "len(x)"),
    "root": (losing(lambda model, x, y: mean(model, x, y).sqrt()), "rest of its batch"),
    "root in bfloat16": (losing(root_in_bfloat16), "rest of its batch"),
    "direction": (losing(sign_of_the_batch), "rest of its batch"),
    "batch mean": (losing(lambda model, x, y: mean(model, x - x.mean(0), y)), "rest of its batch"),
    "contrastive": (losing(lambda model, x, y: (model(x) @ model(x).T).logsumexp(1).mean()), "rest of its batch"),
    "class weights": (losing(lambda model, x, y: cross_entropy(model(x), y, torch.ones(3))), 'reduction="sum"'),
    "padding": (losing(lambda model, x, y: cross_entropy(model(x), y, ignore_index=2)), 'reduction="sum"'),
    "mixup": (losing(mixup), "mixup"),
    "no loss": (losing(lambda model, x, y: 0 * mean(model, x, y)), "no example has a gradient"),
    "penalty": (losing(lambda model, x, y: mean(model, x, y) + 0.01 * model[0].weight.abs().sum()), "weight_decay"),
    "functional": (losing(lambda model, x, y: cross_entropy(linear(x, model[0].weight), y)), "calling its layer"),
    "grad": (losing(lambda model, x, y: torch.autograd.grad(mean(model, x, y), model[0].bias)), "loss.backward()"),
    "hook": (losing(hooked), "a hook on '0.weight'"),
    "scaler": (losing(lambda model, x, y: torch.amp.GradScaler("cpu").scale(mean(model, x, y))), "GradScaler"),
    "own loader": ({"train": script(reading=lambda batches: DataLoader(batches.dataset, 16))}, "another loader"),
    "own Opacus": ({"train": with_opacus}, "PrivacyEngine"),
    "copy": ({"train": lambda model, batches: script()(copy.deepcopy(model), batches)}, "outside the module"),
    "full batches": ({"train": script(reading=lambda batches: (b for b in batches if len(b[0]) == 16))}, "continue"),
}
IN_THE_ROUND = {
    "own epochs": ({"train": own_epochs}, "set for 3 steps"),
    "break": ({"train": script(reading=lambda batches: itertools.islice(batches, 2))}, "2 of 3 batches"),
    "kept batches": ({"train": script(reading=list)}, "the batch"),
    "two passes": (losing(twice), "once for each batch"),
    "clamp": ({"train": script(after_step=lambda model: model[0].weight.data.clamp_(-0.1, 0.1))}, "'0.weight' changed"),
    "peeks": ({"train": peeks}, "'0.bias' changed"),
    "plateau": ({"train": plateau}, "StepLR"),
    "LBFGS": ({"train": script(optimizer=lambda model: torch.optim.LBFGS(model.parameters()))}, "LBFGS"),
    "foreign": ({"train": learned_scale}, "outside the module"),
    "forgives": ({"train": forgives}, "1 of 3 batches"),
}


@pytest.mark.parametrize("case", [*BEFORE_ROUND_1, *IN_THE_ROUND])
def test_a_script_is_refused(case):
    given, remedy = (BEFORE_ROUND_1 | IN_THE_ROUND)[case]
    silo = Silo(**given)
    for call in (silo.check, silo.fit) if case in BEFORE_ROUND_1 else (silo.fit,):
        with pytest.raises(umbel.Unsupported, match="cannot ensure DP-SGD") as refused:
            call()
        assert remedy in str(refused.value)
        assert silo.terms.noise_multiplier is None


def test_a_frozen_layer_that_train_unfreezes_is_refused():
    def partly_frozen():
        model = network()
        model[0].requires_grad_(False)
        return model

    silo = Silo(lambda model, batches: script()(model.requires_grad_(True), batches), partly_frozen)
    with pytest.raises(umbel.Unsupported, match=r"'0.weight', which was frozen"):
        silo.fit()


def test_without_opacus(monkeypatch):
    monkeypatch.setitem(sys.modules, "opacus", None)
    with pytest.raises(umbel.Unsupported, match="pip install opacus"):
        Silo().check()
