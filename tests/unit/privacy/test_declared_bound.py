"""With the loss of one example declared, no model and no loss lets an example move a step by more than the clip."""

import logging

import numpy as np
import pytest
import torch
from gpu_paths import as_on_gpu
from torch import nn
from torch.nn.functional import binary_cross_entropy_with_logits, cross_entropy
from torch.nn.utils.rnn import pack_padded_sequence, pad_sequence
from torch.utils.data import DataLoader

from umbel.frameworks.torch.dp_sgd import clipped_gradients, factors, limits
from umbel.frameworks.torch.dp_sgd.clipping import Clipping
from umbel.frameworks.torch.dp_sgd.units import ExampleStack, UnitGroup

from .declared_losses import CLIP, classifying
from .hard_models import ROWS, Sequences, attention, root_in_bfloat16, summed
from .scripts import DATA

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

OUTLIER = (torch.tensor([300.0, -200, 100, 50, -80, 400]), torch.tensor(2))


def packed(layer, x):
    lengths = 1 + (x[:, 0] > 0).sum(1)
    _, final_states = layer(pack_padded_sequence(x, lengths, batch_first=True, enforce_sorted=False))
    return final_states[0]


def backbone():
    """Has statistics that are not the initial ones, and a constant buffer."""
    pretrained = nn.Sequential(nn.Linear(6, 4), nn.BatchNorm1d(4), nn.Tanh())
    pretrained(DATA.tensors[0])
    return nn.Sequential(pretrained.requires_grad_(False).eval(), nn.Linear(4, 3))


def holding():
    """Uses a parameter through a reference of its own, which `functional_call` cannot replace."""
    layer = nn.Linear(2, 2, bias=False)
    return Sequences(layer, lambda _, x, weight=layer.weight: x.mean(1) @ weight)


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
        assert np.linalg.norm(summed(neighbor, **given).gradient_sum - whole) <= bound * 1.001


@pytest.mark.parametrize("case", CASES)
def test_a_step_on_a_gpu_is_the_sum_of_clipped_gradients(case):
    given = CASES[case]
    with as_on_gpu():
        whole, module = summed(ROWS, **given)
    alone = DataLoader(ROWS, 1, collate_fn=given.get("collate_fn"))
    expected = sum(clipped(module, given.get("loss", classifying), [batch]) for batch in alone)
    np.testing.assert_allclose(whole, expected, atol=0.02 if "bfloat16" in case else 2e-5)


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
    assert ("computed one example at a time" not in caplog.text) == vectorized


def test_no_gradient_of_a_wide_layer_is_built_for_an_example():
    module, batch = Words(), [part[:1] for part in DATA.tensors]
    plan = factors.plan_ghost_clipping(lambda: classifying(module, batch), list(module.parameters()), [])
    assert plan.weights == {module.words.weight, module.mix.weight, module.head.weight}
    other = Transposed()
    plan = factors.plan_ghost_clipping(lambda: classifying(other, batch), list(other.parameters()), [])
    assert plan.weights == {other.up, other.down}


def test_terms_that_cancel_cannot_hide_a_norm():
    inputs, at_outputs = 1e8 * torch.ones(1, 2, 50), torch.randn(1, 1, 50) * torch.tensor([1, -1 + 1e-7])[:, None]
    found, total = factors.Factors(inputs, at_outputs), torch.zeros(50, 50)
    found.add_to(total, Clipping(found.norms(), 1.0, 1, on_gpu=False))
    assert total.norm() <= 1


@pytest.mark.parametrize(("value", "norm"), [(1e9, 1), (3.7e22, 0)])
def test_a_huge_gradient_keeps_the_bound(value, norm):
    """The second needs a scale of 7e-46, which float32 would round to twice that."""
    rows = torch.zeros(2, 1, 8)
    rows[0, 0, 0] = value
    module = torch.nn.Linear(8, 8, False)
    gradients = clipped_gradients.ClippedGradients(
        module, lambda model, x: model(x)[0, 0] * x[0, 0], 1.0, limits.MicrobatchLimits.of(module, 2)
    )
    gradients.add(UnitGroup([1, 1], [ExampleStack([0, 1], rows)]), totals := gradients.zeros())
    assert totals[0].norm() == pytest.approx(norm, abs=1e-5)


def test_a_batch_with_large_activations_is_computed_in_parts(monkeypatch):
    sizes, add = [], clipped_gradients.ClippedGradients.add_rows

    def noting(self, gradients, count, totals):
        sizes.append(len(gradients[-1]))  # of the last bias
        add(self, gradients, count, totals)

    monkeypatch.setattr(clipped_gradients.ClippedGradients, "add_rows", noting)
    whole, _ = summed(ROWS, Words)
    monkeypatch.setattr(limits, "MAX_ACTIVATIONS", 4000)
    np.testing.assert_allclose(summed(ROWS, Words).gradient_sum, whole, atol=2e-5)
    whole_size, *part_sizes = sizes
    assert whole_size == sum(part_sizes) == len(ROWS)
    assert 2 <= max(part_sizes) <= len(ROWS) / 2


@pytest.mark.parametrize(("loss", "tolerance"), [(classifying, 2e-5), (root_in_bfloat16, 0.02)])
def test_a_person_is_clipped_as_a_whole_on_a_gpu(loss, tolerance):
    rows = [(*row, name) for row, name in zip(ROWS, [0, 1, 0, 2, 1, 0, 0, 3], strict=True)]
    with as_on_gpu():
        whole, module = summed(rows, loss=loss, persons=lambda dataset: [person for _, _, person in dataset])
    by_person = [list(DataLoader([row for row in rows if row[2] == name])) for name in range(4)]
    np.testing.assert_allclose(whole, sum(clipped(module, loss, it) for it in by_person), atol=tolerance)


@pytest.mark.parametrize("at_once", [2, 256])
def test_a_person_is_clipped_as_a_whole(at_once, monkeypatch):
    monkeypatch.setattr(limits, "MAX_UNITS", at_once)
    rows = [(*row, name) for row, name in zip(ROWS, "abacbaad", strict=True)]
    whole, module = summed(rows, persons=lambda dataset: [person for _, _, person in dataset])
    by_person = [list(DataLoader([(x, y, person) for x, y, person in rows if person == name])) for name in "abcd"]
    np.testing.assert_allclose(whole, sum(clipped(module, classifying, it) for it in by_person), atol=2e-5)
    numbered = [(x, y, ord(name)) for x, y, name in rows] + [(*OUTLIER, 0)] * 30
    with_more, _ = summed(numbered, persons=lambda dataset: torch.tensor([person for _, _, person in dataset]))
    assert np.linalg.norm(with_more - whole) == pytest.approx(CLIP, rel=1e-3)
