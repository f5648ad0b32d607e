"""Ordinary scripts in which one row or person could count more than once, or in another way than the script means."""

import random

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import ConcatDataset, DataLoader, Subset, TensorDataset, random_split

import umbel
from umbel.frameworks.common.by_example.counting import evaluate_per_example
from umbel.frameworks.common.by_example.persons import group_rows_by_unit

from .declared_losses import declared
from .scoring_clients import loader, scoring
from .scripts import DATA, Silo, mean, script

pytestmark = [pytest.mark.frameworks, pytest.mark.essential, pytest.mark.filterwarnings("default")]


@pytest.mark.parametrize("secret", [False, True])
@pytest.mark.parametrize("own_loop", [False, True])
def test_the_random_numbers_of_the_script_are_secret_in_a_silo(own_loop, secret):
    drawn = []

    def loss(model, x, y):
        drawn[-1] = (torch.rand(2, dtype=torch.float64)[0].item(), np.random.random(), random.random())
        return mean(model, x, y)

    whole = DataLoader(Subset(DATA, range(4)), 4)
    silo = Silo(script(loss), loader=whole) if own_loop else declared(loss=lambda it, b: loss(it, *b), loader=whole)
    for _ in range(2):
        drawn.append(None)
        silo.fit(secret=secret)
    assert [one != other for one, other in zip(*drawn, strict=True)] == [secret] * 3
    assert torch.rand(10_000).mean().item() == pytest.approx(0.5, abs=0.05)


@pytest.mark.parametrize("rows", [Subset(DATA, [0, 47, -1, 47]), ConcatDataset([DATA, *[Subset(DATA, [5])] * 2])])
def test_an_oversampled_row_is_refused_where_rows_are_protected(rows):
    silo = declared(loader=DataLoader(rows, 50))
    for call in (
        silo.fit,
        Silo(loader=DataLoader(rows, 50)).fit,
        lambda: silo.app.evaluate(silo.model, silo.context()),
    ):
        with pytest.raises(umbel.Unsupported, match="the same row 3 times"):
            call()
    assert silo.app.fit(silo.model, umbel.Context(round=1)).parameters
    assert declared(loader=DataLoader(rows, 50), persons=lambda it: [0] * len(it)).fit()


def test_parts_without_a_common_row_are_accepted():
    parts = [*random_split(DATA, [40, 8, 0]), TensorDataset(*(it.flip(0) for it in DATA.tensors))]
    assert "sampling rate 0.5 " in declared(loader=DataLoader(ConcatDataset(parts), 48)).check()


def test_a_person_is_not_split_by_the_form_of_the_names():
    silo = declared(persons=lambda _: [17, "17", b"17"] * 16)
    assert silo.app.num_examples(silo.context()) == 1
    with pytest.raises(umbel.Unsupported, match="a dict instead of a list"):
        declared(persons=lambda _: dict.fromkeys(range(48), 17)).check()


def moved(optimizer=lambda it: it.parameters(), loss=lambda it, x: -it(x), clip=1.0, epochs=1):
    """Returns the changes of a weight whose gradient is -100, and of a bias whose gradient is -1."""
    rows = DataLoader(torch.full((4, 1), 100.0), 4)
    silo = declared(
        lambda: nn.Linear(1, 1), loss, rows, lambda it: torch.optim.SGD(optimizer(it), 1.0), config={"epochs": epochs}
    )
    after = silo.fit(clip=clip)
    return pytest.approx([(after[name] - silo.model[name]).item() for name in ("weight", "bias")], abs=1e-3)


@pytest.mark.parametrize("held", [lambda it: [it.bias], lambda it: [it.weight.requires_grad_(False), it.bias]])
def test_a_parameter_that_is_not_trained_does_not_use_up_the_clip(held):
    assert moved(held, epochs=2) == [0, 2]


def test_an_optimizer_for_frozen_or_other_parameters_is_refused():
    def model():
        return nn.Sequential(nn.Linear(6, 4).requires_grad_(False), nn.Linear(4, 3))

    for trained, reason in ((nn.Module.requires_grad_, "which was frozen"), (lambda _: model(), "no trainable")):
        with pytest.raises(umbel.Unsupported, match=reason):
            declared(model, optimizer=lambda it, *, of=trained: torch.optim.SGD(of(it).parameters(), 1.0)).fit()


def test_a_batch_is_scaled_once_although_vmap_fails_on_it():
    def loss(model, x):
        x /= 10
        return -model(x) if x.item() else None

    assert moved(loss=loss, clip=200) == [10, 1]


def test_a_hook_on_a_gradient_is_called_in_every_epoch():
    def halving(model):
        model.weight.register_hook(lambda gradient: gradient / 2)
        return model.parameters()

    assert moved(halving, clip=200, epochs=2) == [100, 2]


SCORES, LABELS = torch.linspace(0.1, 0.9, 6), torch.tensor([0, 0, 0, 1, 1, 1])


@pytest.mark.parametrize("positives", [0, 1])
def test_which_counts_are_sent_does_not_show_whether_there_is_a_positive(positives):
    def evaluate(batches):
        labels = torch.cat([y for _, y in batches])
        return {"recall": umbel.metrics.recall(labels, labels)} if labels.any() else {}

    found = evaluate_per_example(evaluate, loader(SCORES, torch.arange(6) < positives), {"recall": (0, 1)})
    assert found["recall"].shares.tolist() == [positives / 6, 0]
    assert [it.about for it in found.remarks] == ["recall not counted"] * (1 - positives)


def test_a_plain_recall_is_not_counted_and_fails_only_a_simulation_or_trial():
    found = evaluate_per_example(lambda _: {"recall": 1.0}, loader(SCORES, LABELS), {"recall": (0, 1)})
    assert found["recall"].shares.tolist() == [0, 0]
    assert [(it.code.name, it.of_data) for it in found.remarks] == [("MetricNotCounted", True)]


def test_the_number_of_rows_stays_in_the_silo_without_a_metric_too():
    assert (
        evaluate_per_example(
            lambda _: {"loss": 1}, loader(SCORES, LABELS), {"accuracy": (0, 1)}, lambda _: "aaaaab"
        ).examples
        == 2
    )


@pytest.mark.parametrize("name", ["precision", "recall", "auc"])
def test_counts_of_other_examples_are_refused(name):
    held_out, seen = loader(SCORES, LABELS), []
    for read in (lambda _: held_out, lambda batches: seen.extend(batches) or seen):
        with pytest.raises(umbel.Unsupported, match=f"{name} does not come from that example alone"):
            evaluate_per_example(lambda batches, read=read: scoring(None, read(batches)), held_out, {name: (0, 1)})


def test_an_auc_that_its_bins_spoil_gets_a_notice():
    for scores, notices in ((SCORES, []), (SCORES / 1000, ["auc is 1 on all held-out data, but 0.5"])):
        found = evaluate_per_example(lambda batches: scoring(None, batches), loader(scores, LABELS), {"auc": (0, 1)})
        assert [it.text[:38] for it in found.remarks] == notices


@pytest.mark.parametrize("round_", [0, 1, 3], ids=["before the first round", "compared with batches", "only trained"])
@pytest.mark.parametrize("is_global", [False, True], ids=["argument", "global"])
@pytest.mark.parametrize("held", [lambda it: it[1], lambda it: it[0].requires_grad_(False) and it])
def test_data_cannot_change_a_parameter_that_is_sent_but_not_trained(held, is_global, round_):
    """Reading the last word shortens its vector, which would show that some row has that word."""
    words = nn.Embedding.from_pretrained(torch.tensor([[0.5], [3.0]]), freeze=False, max_norm=1)
    model = nn.Sequential(words, nn.Linear(1, 1))

    def loss(module, word):
        return (model if is_global else module)(word)

    rows = DataLoader(torch.tensor([0, 0, 0, 1]), 4)
    silo = declared(lambda: model, loss, rows, lambda it: torch.optim.SGD(held(it).parameters(), 0.1))
    with pytest.raises(umbel.Unsupported, match=r"'0\.weight' changed outside .* `max_norm`"):
        silo.fit(round_=round_) if round_ else silo.check()


def test_data_cannot_change_a_parameter_while_the_optimizer_is_made():
    def model():
        words = nn.Embedding.from_pretrained(torch.tensor([[0.5], [3.0]]), freeze=False, max_norm=1)
        return nn.Sequential(words, nn.Linear(1, 1))

    def make_silo(word):
        rows = DataLoader(torch.tensor([0, 0, 0, word]), 4)

        def optimizer(module):
            module.double()(next(iter(rows)))  # as if to check the shapes
            return torch.optim.SGD(module[1].parameters(), 0.1)

        return declared(model, lambda module, x: module(x), rows, optimizer)

    assert make_silo(0).fit()["0.weight"][1] == 3
    with pytest.raises(umbel.Unsupported, match=r"'0\.weight' changed outside"):
        make_silo(1).fit()


@pytest.mark.parametrize("form", [list, np.array, torch.tensor])
def test_a_held_out_row_counts_once_although_a_batch_sampler_repeats_it(form):
    held_out = DataLoader(TensorDataset(SCORES, LABELS), batch_sampler=[form([0, 5]), form([1, 5]), form([2, 5])])
    found = evaluate_per_example(lambda batches: scoring(None, batches), held_out, {"recall": (0, 1)})
    assert (found.examples, found["recall"].shares.tolist()) == (4, [3 / 4, 0])  # the recall of class 0


def test_oversampled_rows_keep_their_persons():
    table = TensorDataset(*DATA.tensors)
    table.patients = np.arange(48) // 4
    rows = ConcatDataset([Subset(table, [0, 1, 4]), Subset(table, [4, 0, 47])])
    assert group_rows_by_unit(rows, range(6), lambda it: it.patients) == [[0, 1, 4], [2, 3], [5]]
