"""What a strategy and the history learn of a torch loop that does not make one optimiser step for each batch."""

import pytest
import torch
from torch.utils.data import DataLoader

import umbel
from umbel.sdk.api import Unsupported

from .silo import Silo, Steps

pytestmark = pytest.mark.frameworks


def silo(train, steps=None, **settings):
    """Returns a silo with 8 batches of 5 examples."""
    module = torch.nn.ParameterDict({"w": torch.ones(1), "v": torch.ones(1)})
    app = umbel.torch.federate(module, train, lambda m, _: {}, lambda: (DataLoader(range(40), 5), None), steps=steps)
    return Silo(app, **settings)


def accumulates(model, batches):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for number, _ in enumerate(batches, 1):
        model["w"].backward()
        if number % 2 == 0:
            optimizer.step()


def steps_thrice_per_batch(model, batches):
    optimizers = [torch.optim.SGD([parameter], lr=0.1) for parameter in model.parameters()]
    for _ in batches:
        for optimizer in 3 * optimizers:
            optimizer.step()


@pytest.mark.parametrize(
    ("train", "cut_at", "expected"),
    [
        (accumulates, None, Steps(done=4, planned=4, partial=False)),
        (accumulates, 6, Steps(done=3, planned=4, partial=True)),
        (steps_thrice_per_batch, None, Steps(done=24, planned=24, partial=False)),
    ],
)
def test_a_strategy_that_needs_the_steps_gets_those_of_the_optimiser(train, cut_at, expected):
    assert silo(train, strategy="FedNova").train(cut_at) == expected


def test_steps_by_hand_are_refused_if_the_strategy_adds_to_the_gradients():
    def by_hand(model, batches):
        for _ in batches:
            model["w"].data -= 0.1

    assert silo(by_hand).train() == Steps(done=8, planned=8, partial=False)
    with pytest.raises(Unsupported, match="FedProx could not add its term"):
        silo(by_hand, strategy="FedProx", strategy_parameters={"mu": 1.0}).train()


def by_batches(model, batches):
    return sum(2.0 for _ in batches) / len(batches)


def by_examples(model, batches):
    return sum(2.0 * len(batch) for batch in batches) / len(batches.dataset)


def by_its_own_count(model, batches):
    losses = [2.0 for _ in batches]
    return sum(losses) / len(losses)


@pytest.mark.parametrize(
    ("train", "steps", "cut", "is_sent"),
    [
        (by_examples, None, None, True),
        (by_examples, 2, None, False),
        (by_batches, 2, None, True),
        (by_batches, None, 2, False),
        (by_its_own_count, None, 2, True),
    ],
)
def test_the_loss_of_a_part_of_an_epoch_is_right_or_left_out(train, steps, cut, is_sent):
    trained = silo(train, steps)
    trained.train(cut)
    if is_sent:
        assert trained.metrics == {"loss": 2.0}
        assert "miscounted" not in trained.notices
    else:
        assert trained.metrics == {}
        assert "miscounted" in trained.notices
