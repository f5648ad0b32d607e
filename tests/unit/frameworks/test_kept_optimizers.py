"""An optimizer that a script makes once belongs to one silo, and only committed rounds change it."""

import copy

import pytest
import torch

import umbel
from umbel.sdk.context import call_of

from .optimizer_rounds import descend, numbered, trained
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
    state = {}
    silo = Silo(script(momentum=0), state=state)
    assert [trained(silo), trained(silo)] == [1, 2]
    assert state == {}


def federated(train, evaluate=lambda *_: {}, model=None, **declared):
    source = (lambda: torch.nn.ParameterDict({"w": torch.zeros(1)})) if model is None else model
    return umbel.torch.federate(source, train, evaluate, lambda: ([torch.zeros(2)],) * 2, **declared)


def in_attribute(model, batches):
    if not hasattr(model, "optimizer"):
        model.optimizer = torch.optim.SGD(model.parameters(), lr=1, momentum=0.5)
    descend(model, batches, model.optimizer)


def test_an_optimizer_that_train_makes_and_keeps_goes_on_also_after_a_restart():
    silo = Silo(script(lazy=True), state={})
    assert (trained(silo), silo.notices) == (1, [])
    assert (trained(silo), silo.notices) == (2.5, [])
    silo.app = script(lazy=True)
    assert (trained(silo), silo.notices) == (4.25, [])


@pytest.mark.parametrize("make", [lambda: script(lazy=True), lambda: federated(in_attribute)])
def test_numbered_clients_each_have_their_own_state_of_such_an_optimizer(make):
    silos = numbered(make(), 2)
    assert [trained(silo) for _ in range(3) for silo in silos] == [1, 1, 2.5, 2.5, 4.25, 4.25]


def with_dict_of_optimizers(key, momentum=0.5):
    """Returns three numbered clients. ``key`` chooses the optimizer of a training, by its context."""
    optimizers = {}

    def train(model, batches, ctx):
        if key(ctx) not in optimizers:
            optimizers[key(ctx)] = torch.optim.SGD(model.parameters(), lr=1, momentum=momentum)
        descend(model, batches, optimizers[key(ctx)])

    return numbered(federated(train), 3)


@pytest.mark.parametrize(("order", "right"), [((0, 1, 2), [1, 1, 1]), ((0, 0, 1, 2), [1, 2.5, 1, 1])])
def test_an_optimizer_for_each_numbered_client_is_refused_before_it_gives_a_wrong_result(order, right):
    silos = with_dict_of_optimizers(lambda ctx: ctx.silo)
    assert [trained(silos[number]) for number in order] == right
    with pytest.raises(umbel.Unsupported, match="keeps an optimizer for each client"):
        silos[0].train()


@pytest.mark.parametrize(
    ("key", "momentum"),
    [(lambda ctx: ctx.silo, 0), (lambda ctx: ctx.round, 0), (lambda ctx: (ctx.silo, ctx.round), 0.5)],
    ids=["without state", "one for each round", "never used again"],
)
def test_other_optimizers_that_the_script_holds_are_accepted(key, momentum):
    silos = with_dict_of_optimizers(key, momentum)
    assert [[trained(silo) for silo in silos] for _ in range(3)] == [[1] * 3, [2] * 3, [3] * 3]


@pytest.mark.parametrize(("kind", "codes"), [("lasting", ["ParameterOutsideModel"]), ("declared", []), ("new", [])])
def test_a_lasting_parameter_outside_the_module_must_be_declared(kind, codes):
    temperature = torch.nn.Parameter(torch.ones(1))

    def train(model, batches):
        outside = torch.nn.Parameter(torch.ones(1)) if kind == "new" else temperature
        descend(model, batches, torch.optim.SGD([*model.parameters(), outside], lr=1))

    silo = Silo(federated(train, keep=[temperature] if kind == "declared" else []), state={})
    assert (trained(silo), trained(silo), silo.codes) == (1, 2, codes)


def test_a_simulation_refuses_an_optimizer_that_would_train_another_silos_module():
    app = script(lazy=True)
    first, second = (Silo(copy.deepcopy(app), state={}) for _ in range(2))
    first.train()
    with pytest.raises(umbel.Unsupported, match="create it at the top of the file or in the module's __init__"):
        second.train()


def test_an_optimizer_that_each_call_replaces_is_stored_only_until_that_is_seen():
    def train(model, batches):
        model.optimizer = torch.optim.SGD(model.parameters(), lr=1, momentum=0.5)
        descend(model, batches, model.optimizer)

    silo = Silo(federated(train), state=(state := {}))
    assert trained(silo) == 1
    assert state, "after one call, the optimizer may still be a kept one"
    for weight in (2, 3):
        assert trained(silo) == weight
        assert not state
    assert [trained(silo) for silo in numbered(federated(train), 2) * 2] == [1, 1, 2, 2]


def in_phases(length):
    """Returns a `train` that makes a new optimizer, with half the learning rate, after so many rounds."""

    def train(model, batches, ctx):
        if getattr(model, "_phase", None) != (phase := (ctx.round - 1) // length):
            model._phase, model.optimizer = phase, torch.optim.SGD(model.parameters(), lr=0.5**phase, momentum=0.5)
        descend(model, batches, model.optimizer)

    return train


@pytest.mark.parametrize(("length", "expected"), [(1, [1, 1.5, 1.75, 1.875]), (2, [1, 2.5, 3, 3.75])])
def test_an_optimizer_that_a_later_round_replaces_does_not_pass_on_its_state(length, expected):
    train = in_phases(length)
    restarted, silos = Silo(federated(train), state={}), numbered(federated(train), 2)
    for weight in expected:
        restarted.app = federated(train)
        assert [trained(silo) for silo in (restarted, *silos)] == [weight] * 3


@pytest.mark.parametrize(("fused", "unscales"), [(False, False), (False, True), (True, False)])
def test_a_restart_leaves_no_gradient_scaler_in_the_middle_of_a_step(fused, unscales):
    def app():
        scaler = torch.amp.GradScaler("cpu", init_scale=64.0)

        def train(model, batches):
            if not hasattr(model, "optimizer"):
                model.optimizer = torch.optim.SGD(model.parameters(), lr=1, fused=fused)
            for _ in batches:
                model.optimizer.zero_grad()
                scaler.scale(-model["w"].sum()).backward()
                if unscales:
                    scaler.unscale_(model.optimizer)
                scaler.step(model.optimizer)
                scaler.update()

        return federated(train)

    silo = Silo(app(), state={})
    assert trained(silo) == 1
    silo.app = app()
    assert trained(silo) == 2


@pytest.mark.parametrize(("anew", "expected"), [(True, [0.5, 1, 1.5]), (False, [0.5, 1.5, 2.5])])
def test_a_scheduler_that_train_makes_sets_a_numbered_clients_first_rate_once(anew, expected):
    def make():
        model = torch.nn.ParameterDict({"w": torch.zeros(1)})
        model.optimizer = torch.optim.SGD(model.parameters(), lr=1)
        return model

    def train(model, batches):
        if anew or not hasattr(model, "scheduler"):
            model.scheduler = torch.optim.lr_scheduler.ConstantLR(model.optimizer, 0.5, total_iters=1)
        descend(model, batches, model.optimizer)
        model.scheduler.step()

    silos = numbered(federated(train, model=make), 3)
    assert [[trained(silo) for silo in silos] for _ in expected] == [[it] * 3 for it in expected]


def with_late_scheduler(only_in_round_one=False):
    """The scheduler is made after the first epoch's steps. The weight goes to 1, 1.5 and 1.75."""
    model = torch.nn.ParameterDict({"w": torch.zeros(1)})
    optimizer, made = torch.optim.SGD(model.parameters(), lr=1), []

    def train(model, batches, ctx):
        descend(model, batches, optimizer)
        if ctx.round == 1 or not only_in_round_one:
            made[:] = made or [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)]
        for scheduler in made:
            scheduler.step()

    return federated(train, model=model)


def test_a_scheduler_that_is_made_after_the_first_step_outlasts_restarts():
    silo = Silo(with_late_scheduler(), state={})
    for weight in (1, 1.5, 1.75, 1.875):
        silo.app = with_late_scheduler()
        assert trained(silo) == weight


def test_a_scheduler_that_cannot_be_made_again_gets_a_notice_before_a_restart_refuses_it():
    silo = Silo(with_late_scheduler(), state={})
    assert (trained(silo), silo.notices) == (1, ["late scheduler"])
    assert (trained(silo), silo.notices) == (1.5, [])
    silo.app = with_late_scheduler(only_in_round_one=True)
    with pytest.raises(umbel.Unsupported, match="has not recreated its ExponentialLR"):
        silo.train()


def test_a_simulation_refuses_a_scheduler_that_all_clients_would_step():
    first, second = numbered(with_late_scheduler(), 2)
    first.train()
    with pytest.raises(umbel.Unsupported, match="creates a scheduler once and keeps it"):
        second.train()


def halving_in_evaluate():
    model = torch.nn.ParameterDict({"w": torch.zeros(1)})
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)

    def evaluate(model, batches):
        scheduler.step()
        return {"loss": 0}

    return federated(lambda m, b: descend(m, b, optimizer), evaluate, model)


def test_each_rounds_evaluation_steps_the_silos_own_scheduler_once(tmp_path_factory):
    app = halving_in_evaluate()
    silo, other = (Silo(copy.deepcopy(app), state={}, state_dir=tmp_path_factory.mktemp("silo")) for _ in range(2))
    assert (trained(silo), trained(other)) == (1, 1)
    silo.evaluate()
    silo.evaluate()  # as after a restart of the server
    other.app.training_loss(other.model, other.context())
    assert (trained(silo), trained(other)) == (1.5, 2)
    silo.evaluate()
    silo.round += 1  # it is not selected for this round, but evaluates
    silo.evaluate()
    assert trained(silo) == 1.625
    assert trained(silo) == 1.75
    assert silo.notices == []


def test_a_step_in_evaluate_is_refused_where_no_folder_could_keep_it():
    silo = Silo(halving_in_evaluate(), state={})
    silo.train()
    silo.evaluate()
    with pytest.raises(umbel.Unsupported, match=r"set clientState\.folders to true"):
        silo.train()


def test_workers_that_outlive_their_round_get_a_notice():
    loader = torch.utils.data.DataLoader([0, 1], num_workers=1, persistent_workers=True)
    notices = []
    try:
        for number in (1, 2):
            ctx = umbel.Context(round=number)
            assert [len(list(ctx.steps(loader))) for _ in range(2)] == [2, 2]
            notices.append([remark.about for remark in call_of(ctx).report.remarks])
    finally:
        loader._iterator._shutdown_workers()
    assert notices == [[], ["persistent workers"]]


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
    assert (trained(silo), silo.codes) == (1.5, ["TrainingStateLost"])


def test_gradients_last_through_a_round_without_a_step():
    model = torch.nn.ParameterDict({"w": torch.zeros(1)})
    optimizer = torch.optim.SGD(model.parameters(), lr=1)

    def train(model, batches, ctx):
        for _ in batches:
            (-model["w"].sum()).backward()
        if ctx.round % 2 == 0:
            optimizer.step()
            optimizer.zero_grad()

    silo = Silo(umbel.torch.federate(model, train, lambda *_: {}, lambda: ([torch.zeros(2)], None)), state={})
    assert [trained(silo) for _ in range(4)] == [0, 2, 2, 4]
