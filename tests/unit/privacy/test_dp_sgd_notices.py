"""A silo's people are told when DP-SGD trains or measures something else than their script means."""

import logging
import math

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.checkpoint import checkpoint
from torch.utils.data import ConcatDataset, DataLoader, Subset, TensorDataset

import umbel
from umbel.frameworks.torch.dp_sgd import comparison, gradient_counts
from umbel.sdk.reported_metrics import valid_metrics

from .declared_losses import accuracy, classifying, counting, declared
from .hard_models import ROWS, attention, root_in_bfloat16, summed
from .scripts import DATA, Silo, network, sgd

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

WEIGHTS = torch.tensor([1.0, 9, 1])


def entropy(**options):
    return lambda model, batch: cross_entropy(model(batch[0]), batch[1], **options)


def cox(model, batch):
    risks, events = model(batch[0])[:, 0], batch[1] > 0
    return -((risks - risks.logcumsumexp(0)) * events).sum() / events.sum().clamp(min=1)


def without_the_rare_class():
    return DataLoader(TensorDataset(DATA.tensors[0], torch.zeros(48).long()), 16)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, []),
        ({"model": attention}, []),
        ({"model": lambda: network(nn.Dropout())}, []),
        ({"loss": entropy(weight=WEIGHTS, reduction="sum")}, []),
        ({"loss": entropy(weight=WEIGHTS, reduction="none")}, []),
        ({"loss": lambda model, it: classifying(model, it) + model[0].weight.abs().sum()}, []),
        ({"loss": lambda model, it: classifying(model, it) * it[1].item()}, []),  # which takes no batch
        ({"loss": entropy(weight=WEIGHTS)}, [comparison.WEIGHTS_CANCEL]),
        ({"loss": entropy(weight=WEIGHTS), "loader": without_the_rare_class()}, [comparison.WEIGHTS_CANCEL]),
        ({"loss": root_in_bfloat16}, [comparison.DIFFERS]),
        ({"loss": cox}, [comparison.COMPARES, gradient_counts.ALL_ZERO]),
    ],
)
def test_a_loss_that_means_something_else_for_one_example_gets_a_notice(given, expected):
    silo = declared(**given)
    assert silo.check().split("; warning: ")[1:] == [it.code.message if it.code else it.text for it in expected[:1]]
    silo.fit()
    assert list(silo.counter.report.remarks) == expected
    assert all(it.of_data for it in expected if it.code), "a private silo's failure would tell about its rows"


def test_the_comparison_does_not_change_the_update(monkeypatch):
    def remembering(model, batch):
        model.scale = getattr(model, "scale", 1) * len(batch[0])
        return classifying(model, batch) * model.scale

    def trained():
        return declared(lambda: network(nn.Dropout()), remembering).fit()

    compared = trained()
    monkeypatch.setattr(comparison, "BATCHES", 0)
    np.testing.assert_equal(compared, trained())


def test_gradients_that_are_not_finite_are_counted_in_every_round(caplog):
    silo = counting(torch.tensor([[0.5], [math.nan], [math.inf], [7.0]]), 4)
    with caplog.at_level(logging.INFO, "umbel.client"):
        silo.fit(round_=3)
    assert "round 3: 2 of 4 gradients were not finite" in caplog.text
    assert [it.about for it in silo.counter.report.remarks] == ["gradients not finite"]


def test_an_own_loop_counts_them_too():
    x, y = DATA.tensors
    silo = Silo(loader=DataLoader(TensorDataset(x.index_fill(0, torch.tensor([5]), math.nan), y), 48))
    silo.fit()
    assert [it.text[:17] for it in silo.counter.report.remarks] == ["1 of 48 gradients"]


def test_without_differential_privacy_they_spoil_the_update_as_in_a_plain_loop():
    silo = counting(torch.tensor([[0.5], [math.nan]]), 2)
    assert math.isnan(silo.app.fit(silo.model, umbel.Context(round=1)).parameters["weight"].item())


CLIENT = """
import torch, umbel
from torch.utils.data import DataLoader, TensorDataset

rows = DataLoader(TensorDataset(torch.full((20, 1), torch.nan)), 10)
app = umbel.torch.federate_loss(
    lambda: torch.nn.Linear(1, 1),
    lambda model: torch.optim.SGD(model.parameters(), 0.1),
    lambda model, batch: model(batch[0]).square().mean(),
    lambda model, batches: {"accuracy": float(len(next(iter(batches))[0]) > 2)},
    lambda: (rows, rows),
)
"""


def test_they_fail_a_simulation(tmp_path, monkeypatch):
    (tmp_path / "all_missing.py").write_text(CLIENT)
    monkeypatch.chdir(tmp_path)
    privacy = {"differentialPrivacy": {"unit": "Example", "epsilon": 8, "delta": 1e-5, "clip": 1}}
    metrics = [{"name": "accuracy", "min": 0, "max": 1}]
    job = umbel.Job("all_missing:app", rounds=1, silos=3, privacy=privacy, metrics=metrics)
    assert umbel.simulate(job, out=tmp_path / "out", quiet=True).code == "ExamplesNotFinite"


def balanced(model, batches):
    labels, predicted = (torch.cat(it) for it in zip(*[(y, model(x).argmax(1)) for x, y in batches], strict=True))
    return {"accuracy": np.mean([(predicted[labels == it] == it).float().mean() for it in labels.unique()])}


@pytest.mark.parametrize(("evaluate", "notices"), [(accuracy, []), (balanced, ["accuracy is 0.5 on all"])])
def test_an_accuracy_that_is_no_mean_over_examples_gets_a_notice(evaluate, notices):
    loader = DataLoader(TensorDataset(torch.tensor([[1.0, 0]] * 10), torch.tensor([0] * 8 + [1] * 2)), 4)

    def model():
        return nn.Sequential(nn.PReLU())  # which predicts class 0

    silo = Silo(app=umbel.torch.federate_loss(model, sgd, classifying, evaluate, lambda: (loader, loader)))
    found = silo.app.evaluate(silo.model, silo.context(metrics={"accuracy": (0, 1)}))
    sent, remarks = valid_metrics(found.metrics, {"accuracy": (0, 1)}, "evaluate")
    assert (sent, [it.text[:22] for it in remarks]) == ({"accuracy": pytest.approx(0.8)}, notices)


class Patients(TensorDataset):
    patient_ids = np.arange(48) // 4


def test_the_persons_of_a_subset_are_those_of_its_rows():
    def silo(dataset):
        return declared(loader=DataLoader(dataset, 2), persons=lambda data: data.patient_ids)

    nested = silo(Subset(Subset(Patients(*DATA.tensors), range(2, 48, 2)), [0, 1, 2, 9]))  # rows 2, 4, 6 and 20
    assert nested.app.num_examples(nested.context()) == 3
    with pytest.raises(umbel.Unsupported, match=r"`persons` failed on a ConcatDataset .*patient_ids"):
        silo(ConcatDataset([Patients(*DATA.tensors), Patients(*DATA.tensors)])).check()


@pytest.mark.parametrize("first", [0, 1])
def test_reentrant_checkpointing_gives_the_same_step(first):
    """If the checkpoint has the first layer, `torch.autograd.grad` would miss its parameters without an error."""

    def checkpointed(model, batch):
        hidden = checkpoint(model[first:2], model[:first](batch[0].clone().requires_grad_()), use_reentrant=True)
        return cross_entropy(model[2](hidden), batch[1])

    np.testing.assert_allclose(summed(ROWS, loss=checkpointed).gradient_sum, summed(ROWS).gradient_sum, atol=2e-5)


def test_a_hook_that_could_step_on_one_example_is_refused():
    def hooking(model):
        model[0].bias.register_post_accumulate_grad_hook(lambda _: None)
        return sgd(model)

    with pytest.raises(umbel.Unsupported, match="a parameter's hook"):
        declared(loss=lambda model, it: classifying(model, it) * it[1].item(), optimizer=hooking).fit()
