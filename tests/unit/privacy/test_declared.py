"""With the loss of one example declared, no model and no loss lets an example move a step by more than the clip."""

from __future__ import annotations

import logging
import math

import numpy as np
import pytest
import torch
from opacus import GradSampleModule
from opacus.optimizers import DPOptimizer
from torch import nn
from torch.nn.functional import binary_cross_entropy_with_logits, cross_entropy, mse_loss
from torch.nn.utils.rnn import pack_padded_sequence, pad_sequence
from torch.utils.data import DataLoader, TensorDataset

import umbel
from umbel.frameworks.torch.dp_sgd import clipping, factors
from umbel.frameworks.torch.dp_sgd.units import ExampleStack, UnitGroup
from umbel.privacy.budget import Allowance

from .scripts import DATA, Silo, network, sgd

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

CLIP = 0.5
ROWS = [DATA[index] for index in range(8)]
OUTLIER = (torch.tensor([300.0, -200, 100, 50, -80, 400]), torch.tensor(2))


def classifying(model, batch):
    return cross_entropy(model(batch[0]), batch[1])


def declared(model=network, loss=classifying, loader=None, optimizer=sgd, persons=None, steps=None, **settings):
    both = DataLoader(DATA, 16) if loader is None else loader
    app = umbel.torch.federate_loss(
        model, optimizer, loss, accuracy, lambda: (both, both), persons=persons, steps=steps
    )
    return Silo(app=app, **settings)


def accuracy(model, batches):
    return {"accuracy": torch.cat([model(x).argmax(1) == y for x, y, *_ in batches]).float().mean()}


class Sequences(nn.Module):
    """Reads six values as three steps of two."""

    def __init__(self, layer, read):
        super().__init__()
        self.layer, self.head, self.read = layer, nn.Linear(2, 3), read

    def forward(self, x):
        return self.head(self.read(self.layer, x.view(len(x), -1, 2)))


def packed(layer, x):
    return layer(pack_padded_sequence(x, 1 + (x[:, 0] > 0).sum(1), batch_first=True, enforce_sorted=False))[1][0]


def attention():
    layer = nn.TransformerEncoderLayer(2, 1, 4, dropout=0, batch_first=True)
    return Sequences(layer, lambda layer, x: layer(x).mean(1))


def backbone():
    """Has statistics that are not the initial ones, and a constant buffer."""
    pretrained = nn.Sequential(nn.Linear(6, 4), nn.BatchNorm1d(4), nn.Tanh())
    pretrained(DATA.tensors[0])
    return nn.Sequential(pretrained.requires_grad_(False).eval(), nn.Linear(4, 3))


def holding():
    """Uses a parameter through a reference of its own, which `functional_call` cannot replace."""
    layer = nn.Linear(2, 2, bias=False)
    return Sequences(layer, lambda _, x, weight=layer.weight: x.mean(1) @ weight)


def root_in_bfloat16(model, batch):
    with torch.autocast("cpu", torch.bfloat16):
        predicted = model(batch[0])
    return mse_loss(predicted.float()[:, 0], batch[0][:, 0]).sqrt()


def weight_from_the_batch(model, batch):
    positive = (batch[1] == 2).float()
    return binary_cross_entropy_with_logits(model(batch[0])[:, 0], positive, pos_weight=1 / (positive.mean() + 0.1))


def padded(rows):
    """Cuts the rows to lengths that depend on their labels, and pads them to the longest."""
    return pad_sequence([x[: 2 + 2 * y] for x, y in rows], True, 1.0), torch.stack([y for _, y in rows])


class Words(nn.Module):
    """Is wide enough for its gradients to be held as factors. It repeats words, pads, and uses a layer twice."""

    def __init__(self, tied=False):
        super().__init__()
        self.words, self.mix, self.head = nn.Embedding(20, 20, padding_idx=0), nn.Linear(20, 20), nn.Linear(20, 20)
        if tied:
            self.head.weight = self.words.weight

    def forward(self, x):
        embedded = self.words((2 * x).abs().clamp(max=19).long())
        hidden = self.mix(self.mix(embedded).tanh() + x[..., None])
        return self.head(hidden.mean(1))


class Transposed(nn.Module):
    """Has layers that call `torch.addmm`, as GPT-2's Conv1D does. One weight also serves a linear layer."""

    def __init__(self):
        super().__init__()
        self.up, self.down = nn.Parameter(torch.randn(3, 40) / 2), nn.Parameter(torch.randn(40, 5) / 6)
        self.bias = nn.Parameter(torch.randn(40))

    def forward(self, x):
        hidden = torch.addmm(self.bias, x.view(-1, 3), self.up).tanh()
        scores = torch.addmm(self.bias[:5], hidden, self.down)[:, :3] + nn.functional.linear(hidden, self.up)
        return scores.view(len(x), 2, 3).mean(1)


def mixing(model, batch):
    """Would let each example change all others, if it ever saw them."""
    scores = model(batch[0] - batch[0].mean(0).flip(0))
    return cross_entropy(scores + 100 * scores.sum(0).tanh(), batch[1])


CASES = {
    "factors": {"model": Words},
    "factors of tied weights": {"model": lambda: Words(tied=True)},
    "factors and a penalty": {"model": Words, "loss": lambda m, it: classifying(m, it) + m.mix.weight.square().sum()},
    "factors and a loss that mixes": {"model": Words, "loss": mixing},
    "transposed factors": {"model": Transposed},
    "transposed factors and a loss that mixes": {"model": Transposed, "loss": mixing},
    "plain": {},
    "LSTM": {"model": lambda: Sequences(nn.LSTM(2, 2, batch_first=True), lambda layer, x: layer(x)[0][:, -1])},
    "packed": {"model": lambda: Sequences(nn.GRU(2, 2, batch_first=True), packed)},
    "attention": {"model": attention},
    "padding to the longest": {"model": attention, "collate_fn": padded},
    "reflected padding": {
        "model": lambda: Sequences(nn.Conv1d(3, 1, 3, padding=1, padding_mode="reflect"), lambda it, x: it(x)[:, 0])
    },
    "frozen backbone": {"model": backbone},
    "held parameter": {"model": holding},
    "root in bfloat16": {"loss": root_in_bfloat16},
    "weight from the batch": {"loss": weight_from_the_batch},
    "ignored targets": {"loss": lambda model, it: cross_entropy(model(it[0]), it[1], ignore_index=1)},
    "batch maximum": {"loss": lambda model, it: cross_entropy(model(it[0] / it[0].abs().max()), it[1])},
    "penalty": {"loss": lambda model, it: classifying(model, it) + model[0].weight.abs().sum()},
    "skips": {"loss": lambda model, it: classifying(model, it) if it[1].item() else torch.zeros(())},
}


def summed(rows, model=network, loss=classifying, collate_fn=None, persons=None):
    """Returns the sum of one step on all rows, without noise, and the module as it was before."""
    loader = DataLoader(rows, 100, collate_fn=collate_fn)
    silo = declared(model, loss, loader, lambda it: torch.optim.SGD(it.parameters(), 1.0), persons)
    after, module = silo.fit(clip=CLIP), silo.app._made[0]._module
    module.load_state_dict({name: torch.tensor(array) for name, array in silo.model.items()}, strict=False)
    trained = [name for name, parameter in module.named_parameters() if parameter.requires_grad]
    assert all(np.array_equal(after[name], silo.model[name]) for name in silo.model.keys() - trained)
    change = np.concatenate([(silo.model[name] - after[name]).ravel() for name in trained])
    return change * silo.app.num_examples(silo.context()), module


def clipped(module, loss, batches):
    """The clipped gradient of the mean loss, by plain autograd."""
    module.zero_grad()
    mean = sum(loss(module, batch) for batch in batches) / len(batches)
    if not mean.requires_grad:
        return 0
    mean.backward()
    nn.utils.clip_grad_norm_(module.parameters(), CLIP)
    return torch.cat([it.grad.ravel() for it in module.parameters() if it.requires_grad]).nan_to_num().numpy()


@pytest.mark.parametrize("case", CASES)
def test_a_step_is_the_sum_of_clipped_gradients_and_neighbors_differ_by_the_bound(case):
    given = CASES[case]
    whole, module = summed(ROWS, **given)
    alone = DataLoader(ROWS, 1, collate_fn=given.get("collate_fn"))
    expected = sum(clipped(module, given.get("loss", classifying), [batch]) for batch in alone)
    assert np.linalg.norm(expected) > CLIP / 10
    np.testing.assert_allclose(whole, expected, atol=0.02 if "bfloat16" in case else 2e-5)
    added, removed, changed = [*ROWS, OUTLIER], ROWS[1:], [OUTLIER, *ROWS[1:]]
    for neighbor, bound in ((added, CLIP), (removed, CLIP), (changed, 2 * CLIP)):
        assert np.linalg.norm(summed(neighbor, **given)[0] - whole) <= bound * 1.001


@pytest.mark.parametrize(
    ("case", "vectorized"),
    [
        ("factors", True),
        ("transposed factors", True),
        ("factors of tied weights", True),
        ("factors and a penalty", True),
        ("attention", True),
        ("root in bfloat16", True),
        ("packed", False),
    ],
)
def test_the_log_says_when_vmap_cannot_be_used(case, vectorized, caplog):
    with caplog.at_level(logging.INFO, "umbel.client"):
        summed(ROWS, **CASES[case])
    assert ("one example after the other" not in caplog.text) == vectorized


def test_no_gradient_of_a_wide_layer_is_built_for_an_example():
    module, batch = Words(), [part[:1] for part in DATA.tensors]
    plan = factors.plan_of(lambda: classifying(module, batch), list(module.parameters()), [])
    assert plan.weights == {module.words.weight, module.mix.weight, module.head.weight}
    other = Transposed()
    plan = factors.plan_of(lambda: classifying(other, batch), list(other.parameters()), [])
    assert plan.weights == {other.up, other.down}


def test_terms_that_cancel_cannot_hide_a_norm():
    inputs, at_outputs = 1e8 * torch.ones(1, 2, 50), torch.randn(1, 1, 50) * torch.tensor([1, -1 + 1e-7])[:, None]
    found, total = factors.Factors(inputs, at_outputs), torch.zeros(50, 50)
    found.add_to(total, torch.tensor([True]), 1 / found.norms())
    assert total.norm() <= 1


@pytest.mark.parametrize(("value", "norm"), [(1e9, 1), (3.7e22, 0)])
def test_a_huge_gradient_keeps_the_bound(value, norm):
    """The second needs a scale of 7e-46, which float32 would round to twice that."""
    rows = torch.zeros(2, 1, 8)
    rows[0, 0, 0] = value
    gradients = clipping.ClippedGradients(torch.nn.Linear(8, 8, False), lambda model, x: model(x)[0, 0] * x[0, 0], 1.0)
    gradients.add(UnitGroup([1, 1], [ExampleStack([0, 1], rows)]), totals := gradients.zeros())
    assert totals[0].norm() == pytest.approx(norm, abs=1e-5)


def test_a_batch_with_large_activations_is_computed_in_parts(monkeypatch):
    sizes, add = [], clipping.ClippedGradients._add_clipped

    def noting(self, gradients, totals):
        sizes.append(len(gradients[-1]))  # of the last bias
        add(self, gradients, totals)

    monkeypatch.setattr(clipping.ClippedGradients, "_add_clipped", noting)
    whole, _ = summed(ROWS, Words)
    monkeypatch.setattr(clipping, "MOST_SAVED", 4000)
    np.testing.assert_allclose(summed(ROWS, Words)[0], whole, atol=2e-5)
    assert sizes[0] == sum(sizes[1:]) == len(ROWS) > 2 * max(sizes[1:]) - 1 > 2


@pytest.mark.parametrize("at_once", [2, 256])
def test_a_person_is_clipped_as_a_whole(at_once, monkeypatch):
    monkeypatch.setattr(clipping, "MOST_UNITS", at_once)
    rows = [(*row, name) for row, name in zip(ROWS, "abacbaad", strict=True)]
    whole, module = summed(rows, persons=lambda dataset: [row[2] for row in dataset])
    by_person = [list(DataLoader([row for row in rows if row[2] == name])) for name in "abcd"]
    np.testing.assert_allclose(whole, sum(clipped(module, classifying, it) for it in by_person), atol=2e-5)
    numbered = [(x, y, ord(name)) for x, y, name in rows] + [(*OUTLIER, 0)] * 30
    with_more, _ = summed(numbered, persons=lambda dataset: torch.tensor([row[2] for row in dataset]))
    assert np.linalg.norm(with_more - whole) == pytest.approx(CLIP, rel=1e-3)


def test_a_person_counts_once_in_the_accuracy_and_in_the_numbers_of_examples():
    x = torch.zeros(10, 6)
    silo = declared()
    predicted = int(silo.app._made[0]._module(x).argmax(1)[0])
    y = torch.tensor([predicted] * 8 + [(predicted + 1) % 3] * 2)
    data = TensorDataset(x, y, torch.tensor([1] * 7 + [2, 2, 3]))
    silo = declared(loader=DataLoader(data, 2), persons=lambda dataset: dataset.tensors[2])
    found = silo.app.evaluate(silo.model, silo.context())
    assert (found.num_examples, found.metrics["accuracy"]) == (3, pytest.approx((1 + 0.5 + 0) / 3))
    assert silo.app.num_examples(silo.context()) == 3
    assert "sampling rate 0.667 (batches of about 2), 2 steps" in silo.check()


@pytest.mark.filterwarnings("ignore:Full backward hook")
def test_rounds_equal_those_of_opacus_on_the_same_batches():
    """The optimizer has a state, which lasts for both epochs."""

    def momentum(model):
        return torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)

    silo = declared(loader=DataLoader(DATA, 48), optimizer=momentum, config={"epochs": 2})
    trained, plain = silo.fit(clip=CLIP), network()
    plain.load_state_dict({name: torch.tensor(array) for name, array in silo.model.items()})
    wrapped = GradSampleModule(plain)
    stepping = DPOptimizer(momentum(plain), noise_multiplier=0, max_grad_norm=CLIP, expected_batch_size=48)
    for _ in range(2):
        stepping.zero_grad()
        classifying(wrapped, DATA.tensors).backward()
        stepping.step()
    for name, expected in plain.state_dict().items():
        np.testing.assert_allclose(trained[name], expected, atol=1e-6)


def counting(rows, batch_size, persons=None, **loading):
    """Each step adds the sum of the batch's clipped rows to the weights, and the noise."""

    def model():
        made = nn.Linear(rows.shape[1], 1, bias=False)
        nn.init.zeros_(made.weight)
        return made

    loader = DataLoader(TensorDataset(rows), batch_size, **loading)
    return declared(
        model, lambda it, batch: -it(batch[0]), loader, lambda it: torch.optim.SGD(it.parameters(), batch_size), persons
    )


def test_each_person_is_in_each_batch_by_chance_with_all_rows(monkeypatch):
    """With 20 persons and a rate of 1/10, an eighth of the batches are empty, and a third have several parts."""
    monkeypatch.setattr(clipping, "MOST_UNITS", 2)
    silo = counting(torch.eye(40), 2, lambda dataset: np.arange(40) % 20)
    counts = 2 * np.concatenate([silo.fit(round_=number)["weight"] for number in range(1, 21)])
    assert silo.progress.done == 10
    np.testing.assert_allclose(counts[:, :20], counts[:, 20:], atol=1e-4)
    assert (counts.mean(), counts.var()) == pytest.approx((1, 0.9), abs=0.2)


def test_a_worker_loads_a_batch_in_parts(monkeypatch):
    monkeypatch.setattr(clipping, "MOST_UNITS", 2)
    np.testing.assert_allclose(counting(torch.eye(7), 7, num_workers=1).fit()["weight"], 1, atol=1e-5)


def test_noise_and_batches_are_secret_unless_simulated_and_the_noise_has_its_size():
    silo, limits = counting(torch.zeros(8, 20_000), 2), [Allowance.of(1, 1e-5)]
    one, other, seeded, again = (silo.fit(limits=limits, clip=3.0, secret=n < 2)["weight"][0] for n in range(4))
    for drawn in (one, seeded):
        assert drawn.std() == pytest.approx(math.sqrt(4) * silo.terms.noise_multiplier * 3.0, rel=0.04)
    assert abs(np.corrcoef(one, other)[0, 1]) < 0.05
    assert np.array_equal(seeded, again)
    silo = counting(torch.eye(60), 20)
    assert not np.array_equal(*(silo.fit(secret=True)["weight"].round() for _ in range(2)))


def test_an_example_that_is_not_finite_counts_as_zero():
    rows = torch.tensor([[0.5], [math.nan], [math.inf], [7.0]])
    assert counting(rows, 4).fit()["weight"].item() == pytest.approx(1.5)


def test_a_cut_round_is_partial_and_has_the_noise_of_the_whole():
    silo, limits = declared(steps=7), [Allowance.of(1, 1e-5)]
    silo.fit(limits=limits)
    whole = silo.terms.noise_multiplier
    silo.fit(limits=limits, cut_at=2)
    assert (silo.progress.done, silo.progress.planned, silo.terms.noise_multiplier) == (2, 7, whole)


def test_without_differential_privacy_nothing_is_clipped():
    silo = counting(torch.tensor([[0.5], [7.0]]), 2)
    assert silo.app.fit(silo.model, umbel.Context(round=1)).parameters["weight"].item() == pytest.approx(7.5)


def test_a_client_is_refused_if_the_job_or_the_site_demands_more():
    with_persons = declared(persons=lambda dataset: range(len(dataset)))
    assert declared().fit(declared_loss=True).keys() == with_persons.fit(declared_loss=True, persons=True).keys()
    for silo, demand, reason in (
        (Silo(), "declared_loss", "policy.privacy.declaredLoss"),
        (Silo(), "persons", "persons=…"),
        (declared(), "persons", "persons=…"),
    ):
        for call in (silo.app.fit, silo.app.evaluate):
            with pytest.raises(umbel.Unsupported, match=reason):
                call(silo.model, silo.context(**{demand: True}))


def test_rows_are_grouped_by_person_only_in_a_job_for_persons():
    silo = declared(persons=lambda dataset: range(len(dataset)))
    for call in (silo.app.fit, silo.app.evaluate):
        with pytest.raises(umbel.Unsupported, match="unit: Person, or leave `persons` out"):
            call(silo.model, silo.context(persons=False))


def remembering():
    model = network()
    model.register_buffer("largest", torch.zeros(()))
    return model


def remembers(model, batch):
    model.largest.copy_(batch[0].max())
    return classifying(model, batch)


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ({"model": lambda: network(nn.BatchNorm1d(4))}, "the BatchNorm1d '1' mixes"),
        ({"model": remembering, "loss": remembers}, "'largest' changed"),
        ({"loss": lambda model, batch: model(batch[0])}, r"`loss` returned a tensor of shape \(1, 3\)"),
        ({"loss": lambda model, batch: classifying(model, batch).item()}, "`loss` returned a float"),
        ({"optimizer": lambda model: [sgd(model)]}, "`optimizer` returned a list"),
        ({"optimizer": lambda model: torch.optim.LBFGS(model.parameters())}, "LBFGS"),
        ({"loader": [DATA.tensors]}, "DataLoader"),
        ({"persons": lambda dataset: [1, 2]}, "2 values for 48 rows"),
        ({"persons": lambda dataset: [math.nan] * 48}, "an empty value or a float"),
    ],
)
def test_a_client_is_refused(given, reason):
    silo = declared(**given)
    for call in (silo.fit,) if "optimizer" in given else (silo.check, silo.fit):
        with pytest.raises(umbel.Unsupported, match=reason):
            call()
        assert silo.terms.noise_multiplier is None
