"""Ordinary scripts equal DP-SGD as the paper has it, with the noise that the budget needs."""

import copy
import math
import re

import numpy as np
import pytest
import torch
from opacus.accountants import RDPAccountant
from opacus.layers import DPLSTM
from scipy.stats import beta
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils.rnn import pack_padded_sequence, pad_packed_sequence
from torch.utils.data import DataLoader, SubsetRandomSampler, TensorDataset, default_collate

from umbel.frameworks.torch.dp_sgd import per_example_hooks, probe, training
from umbel.privacy import torch_noise
from umbel.privacy.rdp_accountant import ORDERS, Allowance, _conversion_term

from .scripts import DATA, TOKENS, Silo, mean, network, script, sgd

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

CLIP = 1.4  # about half of the gradients are longer


class Words(nn.Module):
    """Has tied weights, padding, a layer that Opacus does not know, and an in-place operation on a view."""

    def __init__(self):
        super().__init__()
        self.embed, self.mix, self.bend = nn.Embedding(9, 5, padding_idx=0), nn.Linear(5, 5), nn.PReLU()
        self.norm, self.head = nn.LayerNorm(5), nn.Linear(5, 9, bias=False)
        self.head.weight = self.embed.weight

    def forward(self, x):
        return self.head(self.norm(self.bend(self.mix(self.mix(self.embed(x)).relu_()))).mean(1))


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        self.lstm = DPLSTM(2, 3, batch_first=True)

    def forward(self, x):
        outputs, _ = self.lstm(x.view(-1, 3, 2))
        return outputs[:, -1]


class Packed(nn.Module):
    def __init__(self):
        super().__init__()
        self.lstm, self.head = DPLSTM(2, 2, batch_first=True, bidirectional=True), nn.Linear(4, 3)

    def forward(self, x):
        lengths = 1 + (x[:, :2] > 0).sum(1)
        packed = pack_padded_sequence(x.view(-1, 3, 2), lengths, batch_first=True, enforce_sorted=False)
        packed_outputs, _ = self.lstm(packed)
        outputs, _ = pad_packed_sequence(packed_outputs, batch_first=True)
        return self.head(outputs.sum(1))


class Bags(nn.Module):
    """Its layer gets the words of all examples in one row. An example has one word or two."""

    def __init__(self):
        super().__init__()
        self.bags = nn.EmbeddingBag(6, 3, mode="sum")

    def forward(self, x):
        lengths = torch.where(x[:, 0] > 0, 2, 1)
        words = torch.cat([row.argsort()[:length] for row, length in zip(x, lengths, strict=True)])
        return self.bags(words, lengths.cumsum(0) - lengths)


def reflecting():
    return nn.Sequential(
        nn.Unflatten(1, (2, 3)), nn.Conv1d(2, 1, 3, padding=1, bias=False, padding_mode="reflect"), nn.Flatten()
    )


def convolution():
    return nn.Sequential(nn.Unflatten(1, (2, 3)), nn.Conv1d(2, 2, 2), nn.GroupNorm(1, 2), nn.Flatten(), nn.Linear(4, 3))


def frozen():
    model = network()
    model[0].requires_grad_(False)
    return model


def summed(model, x, y):
    return cross_entropy(model(x), y, reduction="sum")


def looks_around(model, x, y):
    """Measures in evaluation mode, stays in it, and asks a copy of the model."""
    model.eval()(x)
    return mean(model, x, y) + 0 * copy.deepcopy(model)(x).detach().mean()


def weighted(model, x, y):
    return cross_entropy(model(x), y, torch.tensor([1.0, 2.0, 3.0]), reduction="sum") / len(x)


def adam(model):
    return torch.optim.AdamW(model.parameters(), 0.01, eps=1e-3)


def clip_again(model):
    nn.utils.clip_grad_norm_(model.parameters(), 0.1)


CASES = {
    "plain": {},
    "sum": {"loss": summed},
    "class weights": {"loss": weighted},
    "looks around": {"loss": looks_around},
    "Adam": {"optimizer": adam},
    "own clipping": {"before_step": clip_again},
    "words": {"model": Words, "data": TOKENS},
    "recurrent": {"model": Recurrent},
    "packed": {"model": Packed},
    "bags": {"model": Bags},
    "reflected padding": {"model": reflecting},
    "convolution": {"model": convolution},
    "frozen": {"model": frozen},
    "private head": {"local": ["2.*"]},
    "FedProx": {"mu": 2.0},
    "scheduler and accumulation": {"every": 2},
}


def accumulating(model, batches):
    optimizer = sgd(model)
    schedule = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
    next(iter(batches))
    for number, (x, y) in enumerate(batches, 1):
        mean(model, x, y).backward()
        if number % 2 == 0:
            optimizer.step()
            optimizer.zero_grad()
            schedule.step()


def by_hand(model, batches, loss=mean, optimizer=sgd, before_step=None, mu=0.0, every=None):
    """DP-SGD without noise, one example at a time."""
    trained = [p for p in model.parameters() if p.requires_grad]
    stepping, received = optimizer(model), [p.detach().clone() for p in trained]
    for number, batch in enumerate(batches, 1):
        for x, y in batch:
            own = torch.autograd.grad(loss(model, x[None], y[None]), trained)
            factor = min(1, CLIP / math.hypot(*(part.norm() for part in own))) / (1 if loss is summed else 12)
            for parameter, part in zip(trained, own, strict=True):
                parameter.grad = factor * part + (0 if parameter.grad is None else parameter.grad)
        if number % (every or 1) == 0:
            if before_step:
                before_step(model)
            for parameter, start in zip(trained, received, strict=True):
                parameter.grad += mu * (parameter.detach() - start)
            stepping.step()
            stepping.zero_grad()
            stepping.param_groups[0]["lr"] *= 0.5 if every else 1
    return model.state_dict()


@pytest.mark.parametrize("case", CASES)
def test_a_script_equals_dp_sgd_by_hand(case, monkeypatch):
    monkeypatch.setattr(per_example_hooks, "ROWS_AT_ONCE", 5)
    given, seen = dict(CASES[case]), []
    factory, data, local = given.pop("model", network), given.pop("data", DATA), given.pop("local", ())

    def record_and_collate(rows):
        seen.append(rows)
        return default_collate(rows)

    loader = DataLoader(data, 12, shuffle=True, collate_fn=record_and_collate)
    train = accumulating if "every" in given else script(**{key: given[key] for key in given.keys() - {"mu"}})
    silo = Silo(train, factory, loader, local, strategy_parameters={"mu": given.get("mu", 0.0)})
    trained, start = silo.fit(clip=CLIP), factory()
    start.load_state_dict(silo.app._module_slot[0].module.state_dict())  # frozen tensors are not sent
    start.load_state_dict({name: torch.tensor(array) for name, array in silo.model.items()}, strict=False)
    expected = by_hand(start, seen[-4:], **given)
    assert len({len(batch) for batch in seen[-4:]}) > 1
    for name, array in trained.items():
        assert not np.allclose(array, silo.model[name], atol=1e-5), name
        np.testing.assert_allclose(array, expected[name], atol=2e-6, err_msg=name)


def counting(data, batch_size, size=1, **loading):
    """Each step adds the sum of the batch's clipped rows to the weights, and the noise."""

    def model():
        made = nn.Linear(size, 1, bias=False)
        nn.init.zeros_(made.weight)
        return made

    train = script(lambda model, x, y: -model(x).sum(), lambda model: torch.optim.SGD(model.parameters(), 1.0))
    return Silo(train, model, DataLoader(TensorDataset(data, data), batch_size, **loading))


def test_a_large_batch_is_built_in_parts_and_neighbors_differ_by_the_clip(monkeypatch):
    sizes, sampler = [], per_example_hooks.SAMPLERS[nn.Linear]

    def record_size(layer, activations, backprops):
        sizes.append(len(backprops))
        return sampler(layer, activations, backprops)

    monkeypatch.setitem(per_example_hooks.SAMPLERS, nn.Linear, record_size)
    rows = torch.randn(100, 4, generator=torch.Generator().manual_seed(0))
    rows[70] *= 1000
    whole, without = (counting(data, 100, 4).fit()["weight"] for data in (rows, torch.cat([rows[:70], rows[71:]])))
    assert np.linalg.norm(whole - without) == pytest.approx(1, abs=1e-4)
    assert max(sizes) == per_example_hooks.ROWS_AT_ONCE


def test_each_example_is_in_each_batch_by_chance_even_if_that_is_empty():
    """With 30 rows and a rate of 1/30, a third of the batches are empty and a third have one row."""
    silo = counting(torch.eye(40), 1, 40, sampler=SubsetRandomSampler(range(30)))
    counts = np.concatenate([silo.fit(round_=number)["weight"] for number in range(1, 31)]).round()
    assert not counts[:, 30:].any()
    assert counts[:, 0].mean() == pytest.approx(1, abs=0.5), "it fills up the empty batches"
    assert counts[:, :30].mean() == pytest.approx(1, abs=0.1)
    assert counts[:, :30].var() == pytest.approx(29 / 30, abs=0.15)


def test_an_example_that_is_not_finite_counts_as_zero():
    rows = torch.tensor([[0.5], [math.nan], [math.inf], [1e30], [7.0]], dtype=torch.float32)
    assert counting(rows, 5).fit()["weight"].item() in (pytest.approx(1.5), pytest.approx(2.5))


def test_the_noise_has_its_size_and_is_secret_unless_simulated():
    silo, limits = counting(torch.zeros(40, 20_000), 10, 20_000), [Allowance.of(1, 1e-5)]
    one, other, seeded, again = (silo.fit(limits=limits, clip=3.0, secret=n < 2)["weight"][0] for n in range(4))
    for drawn in (one, seeded):
        assert drawn.std() == pytest.approx(math.sqrt(4) * silo.terms.noise_multiplier * 3.0, rel=0.04)
    assert abs(np.corrcoef(one, other)[0, 1]) < 0.05
    assert np.array_equal(seeded, again)


def test_the_batches_are_secret_unless_simulated():
    silo = counting(torch.eye(60), 20, 60)
    one, other, seeded, again = (silo.fit(secret=n < 2)["weight"].round() for n in range(4))
    assert not np.array_equal(one, other)
    assert np.array_equal(seeded, again)


def test_randomness_in_the_script_is_no_dependence_on_the_batch():
    silo = Silo(script(lambda model, x, y: mean(model, x + torch.randn_like(x), y)), lambda: network(nn.Dropout()))
    first, second = silo.fit(), silo.fit()
    assert all(np.array_equal(first[name], second[name]) for name in first), "the trials differ in length"


def test_the_trial_counts_no_steps_in_a_context_that_the_script_keeps():
    kept = []

    def train(model, batches, ctx):
        kept.append(ctx)
        script(reading=kept[0].steps)(model, batches)

    silo = Silo(train)
    silo.fit()
    assert (len(kept), silo.counter.done) == (7, 3)


def test_half_precision_by_autocast():
    def loss(model, x, y):
        with torch.autocast("cpu", torch.bfloat16):
            return mean(model, x, y)

    rough, exact = Silo(script(loss)).fit(), Silo().fit()
    for name in exact:
        np.testing.assert_allclose(rough[name], exact[name], atol=2e-3)


def test_a_model_in_half_precision_stays_in_it():
    def loss(model, x, y):
        return mean(model, x.bfloat16(), y)

    rough, exact = Silo(script(loss), lambda: network().bfloat16()).fit(), Silo().fit()
    for name in exact:
        assert rough[name].dtype == "bfloat16"
        np.testing.assert_allclose(rough[name].astype("f4"), exact[name], atol=1e-2)


def test_each_round_has_a_trial_on_other_examples_which_are_secret_unless_simulated():
    seen = []
    silo = Silo(script(lambda model, x, y: seen.append(x[:, 0].tolist()) or mean(model, x, y)))

    def tried(**how):
        seen.clear()
        silo.fit(**how)
        assert [len(batch) for batch in seen[:2]] == [7, 7]
        return seen[0]

    assert tried(round_=1) == tried(round_=1) != tried(round_=2)
    assert tried(secret=True) != tried(secret=True)


def test_a_cut_round_has_the_noise_of_the_whole():
    silo, limits = Silo(config={"epochs": 2}), [Allowance.of(1, 1e-5)]
    silo.fit(limits=limits)
    whole = silo.terms.noise_multiplier
    silo.fit(limits=limits, cut_at=2)
    assert silo.counter.done == 2
    assert silo.counter.partial is True
    assert silo.terms.noise_multiplier == whole


def test_the_noise_of_the_golden_value():
    """Google's accountant and that of Opacus give ε = 3.8471 for 5,000 steps at a rate of 0.01 with z = 1.1."""
    limits = [Allowance(order, 3.8471 - _conversion_term(order, 1e-5)) for order in ORDERS if 5.5 < order < 6.5]
    assert min(training.min_noise_multiplier(0.01, 5000, limit) for limit in limits) == pytest.approx(1.1, abs=3e-4)


@pytest.mark.parametrize(("length", "steps"), [({"config": {"epochs": 2.5}}, 8), ({"steps": 7}, 7)])
@pytest.mark.parametrize("epsilon", [0.001, 1, 8])
def test_the_noise_is_the_least_that_keeps_every_limit(length, steps, epsilon):
    own, silo = Allowance.of(epsilon, 1e-5), Silo(**length)
    limits = [own, own.at(3), own.at(20)]
    line = silo.check(limits=limits)
    assert silo.terms.noise_multiplier is None
    silo.fit(limits=limits)
    found = silo.terms.noise_multiplier
    assert silo.counter.done == steps
    assert re.search(rf"rate 0.333 .* {steps} steps a round, noise multiplier {re.escape(f'{found:.3g}')}", line)
    if own.order > training.HIGHEST_ORDER:
        assert found == pytest.approx(own.noise_multiplier * math.sqrt(steps)), "as without sampling"
        return
    accountant = RDPAccountant()
    accountant.history = [(found, 1 / 3, steps)]
    assert accountant.get_epsilon(1e-5, [1.5, own.order, 2 * own.order]) <= epsilon
    for multiplier, keeps in ((found, True), (found * 0.999, False)):
        costs = training.compute_rdp(
            q=1 / 3, noise_multiplier=multiplier, steps=steps, orders=[it.order for it in limits]
        )
        assert all(costs <= [it.cost for it in limits]) == keeps


def least_epsilon(without, with_it, delta):
    """The ε that a test for the planted example proves with a confidence of 1 − 1e-6, by Clopper-Pearson intervals."""
    runs, bounds = len(without), [0.0]
    for threshold in np.quantile(np.concatenate([without, with_it]), [0.5, 0.7, 0.9]):
        wrong, right = (without > threshold).sum(), (with_it > threshold).sum()
        most, least = beta.ppf(1 - 1e-7, wrong + 1, runs - wrong), beta.ppf(1e-7, right, runs - right + 1)
        bounds += [math.log((least - delta) / most)] if least > delta else []
    return max(bounds)


@pytest.mark.parametrize("fault", [None, "no noise", "no clipping"])
def test_an_audit_stays_below_the_claim_unless_the_protection_is_broken(fault, monkeypatch):
    """The planted example's gradient is 1,000 times the clip, and the others' are zero (Jagielski et al. 2020)."""
    monkeypatch.setattr(probe.Probe, "run", lambda *_: False)  # the loss is a sum; 300 trials would only take time
    if fault == "no noise":
        monkeypatch.setattr(torch_noise, "secret_normal", lambda shape, *_: torch.zeros(shape))
    elif fault == "no clipping":
        monkeypatch.setattr(torch.Tensor, "clamp", lambda factors, max: torch.ones_like(factors))
    limits, found = [Allowance.of(1, 1e-5)], []
    for planted in (0.0, 1000.0):
        silo = counting(torch.tensor([[planted], [0.0], [0.0], [0.0]]), 3)
        found.append(np.array([silo.fit(limits=limits, secret=True)["weight"].item() for _ in range(150)]))
    assert (least_epsilon(*found, 1e-5) > 1) == bool(fault)


def test_the_last_digits_of_a_noisy_gradient_do_not_show_that_it_was_zero(monkeypatch):
    monkeypatch.setattr(probe.Probe, "run", lambda *_: False)  # the loss is a sum
    silo = counting(torch.zeros(4, 1), 3)
    weights = np.array([silo.fit(limits=[Allowance.of(1, 1e-5)], secret=True)["weight"].item() for _ in range(10)])
    assert weights.any()
    assert not np.fmod(weights, 2.0**-14).any()
