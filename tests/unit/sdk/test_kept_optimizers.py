"""An optimizer that a script makes once belongs to one silo, and only committed rounds change it."""

from __future__ import annotations

import copy

import pytest
import torch

import umbel

from .silo import Silo

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]


def script(lazy=False, momentum=0.5):
    """The gradient is -1 in each step, so with momentum 0.5 the weight goes to 1, 2.5 and 4.25."""
    model = torch.nn.ParameterDict({"w": torch.zeros(1)})
    kept = [] if lazy else [torch.optim.SGD(model.parameters(), lr=1, momentum=momentum)]

    def train(model, batches, ctx):
        assert not ctx.state, "the script sees only what it has put there"
        kept[:] = kept or [torch.optim.SGD(model.parameters(), lr=1, momentum=momentum)]
        for _ in batches:
            (-model["w"].sum()).backward()
            kept[0].step()

    return umbel.torch.federate(model, train, lambda model, batches: {}, lambda: ([torch.zeros(2)], None))


def trained(silo):
    silo.train()
    return silo.model["w"].item()


def test_the_silos_of_a_simulation_each_have_their_own_momentum():
    app = script()
    silos = [Silo(copy.deepcopy(app), state={}) for _ in range(2)]
    assert [trained(silo) for _ in range(3) for silo in silos] == [1, 1, 2.5, 2.5, 4.25, 4.25]


def test_an_attempt_that_was_not_committed_leaves_no_trace():
    silo = Silo(script(), state={})
    trained(silo)
    committed = copy.deepcopy((silo.model, silo.settings, silo.round))
    assert trained(silo) == 2.5
    silo.model, silo.settings, silo.round = committed
    assert [trained(silo), trained(silo)] == [2.5, 4.25]


def test_plain_sgd_stores_nothing():
    silo = Silo(script(momentum=0), state=(state := {}))
    assert ([trained(silo), trained(silo)], state) == ([1, 2], {})


def test_an_optimizer_that_train_makes_and_keeps_goes_on_with_a_notice():
    silo = Silo(script(lazy=True), state={})
    assert [(trained(silo), silo.notices) for _ in range(2)] == [(1, []), (2.5, ["optimizer in process"])]


def test_a_scheduler_that_train_makes_for_a_kept_optimizer_gets_a_notice():
    model = torch.nn.ParameterDict({"w": torch.zeros(1)})
    optimizer, made = torch.optim.SGD(model.parameters(), lr=1), []

    def train(model, batches):
        made[:] = made or [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)]
        for _ in batches:
            (-model["w"].sum()).backward()
            optimizer.step()
        made[0].step()

    silo = Silo(umbel.torch.federate(model, train, lambda *_: {}, lambda: ([torch.zeros(2)], None)), state={})
    assert (trained(silo), silo.notices) == (1, ["optimizer in process"])


def test_a_scheduler_that_is_stepped_between_trainings_gets_a_notice():
    model = torch.nn.ParameterDict({"w": torch.zeros(1)})
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)

    def train(model, batches):
        for _ in batches:
            (-model["w"].sum()).backward()
            optimizer.step()

    silo = Silo(umbel.torch.federate(model, train, lambda *_: {}, lambda: ([torch.zeros(2)], None)), state={})
    assert (trained(silo), silo.notices) == (1, [])
    scheduler.step()
    assert (trained(silo), silo.notices) == (1.5, ["scheduler outside train"])
