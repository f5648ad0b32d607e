"""The client of `federate_loss`: its batches, its noise, its persons, and what it refuses."""

import math

import numpy as np
import pytest
import torch
from opacus import GradSampleModule
from opacus.optimizers import DPOptimizer
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import umbel
from umbel.frameworks.torch.dp_sgd import limits as microbatch_limits
from umbel.privacy.rdp_accountant import Allowance

from .declared_losses import CLIP, accuracy, classifying, counting, declared
from .scripts import DATA, Silo, network, sgd

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]


def test_a_person_counts_once_in_the_accuracy_and_in_the_numbers_of_examples():
    x = torch.zeros(10, 6)
    silo = declared()
    predicted = int(silo.app._module_slot[0].module(x).argmax(1)[0])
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


def test_each_person_is_in_each_batch_by_chance_with_all_rows(monkeypatch):
    """With 20 persons and a rate of 1/10, an eighth of the batches are empty, and a third have several parts."""
    monkeypatch.setattr(microbatch_limits, "MAX_UNITS", 2)
    silo = counting(torch.eye(40), 2, lambda dataset: np.arange(40) % 20)
    counts = 2 * np.concatenate([silo.fit(round_=number)["weight"] for number in range(1, 21)])
    assert silo.counter.done == 10
    np.testing.assert_allclose(counts[:, :20], counts[:, 20:], atol=1e-4)
    assert (counts.mean(), counts.var()) == pytest.approx((1, 0.9), abs=0.2)


def test_a_worker_loads_a_batch_in_parts(monkeypatch):
    monkeypatch.setattr(microbatch_limits, "MAX_UNITS", 2)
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
    assert silo.counter.done == 2
    assert silo.counter.planned == 7
    assert silo.terms.noise_multiplier == whole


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
        with pytest.raises(umbel.Unsupported, match="unit: Person, or remove `persons`"):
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


@pytest.mark.parametrize("training", [None, DataLoader(DATA, 16)])
def test_a_test_silo_counts_its_held_out_persons(training):
    held_out = DataLoader(TensorDataset(torch.zeros(5, 6), torch.tensor([7, 7, 7, 9, 9])), 2)
    app = umbel.torch.federate_loss(
        network, sgd, classifying, accuracy, lambda: (training, held_out), persons=lambda rows: rows.tensors[1]
    )
    assert app.num_examples(umbel.Context(role="Evaluate")) == 2
