"""What a PyTorch script keeps beside its weights and optimizers is carried, declared, or named in a notice."""

from copy import deepcopy

import pytest
import torch

import umbel

from .optimizer_rounds import descend, numbered, trained
from .silo import Silo
from .stateful_scripts import count, federated

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

SET_UP = []


@pytest.mark.parametrize("keep", [[], ["steps"]])
def test_an_attempt_that_was_not_committed_is_not_counted(keep):
    silo = Silo(federated(keep=keep), state={})
    for expected in (1, 2):
        committed = deepcopy((silo.settings, silo.round))
        silo.train()
        silo.settings, silo.round = committed
        assert (trained(silo), silo.notices) == (expected, [])


@pytest.mark.parametrize("keep", [[], ["steps"]])
@pytest.mark.parametrize("restarts", [False, True])
def test_evaluate_sees_the_attribute_and_may_change_it(keep, restarts, tmp_path):
    def double(model, batches):
        model.steps *= 2
        return {"steps": model.steps}

    silo, seen = Silo(federated(count, double, keep=keep), state={}, state_dir=tmp_path), []
    for call in [trained, lambda silo: silo.evaluate()["steps"]] * 3:
        silo.app = federated(count, double, keep=keep) if restarts else silo.app
        seen.append(call(silo))
    assert seen == [1, 2, 3, 6, 7, 14]


@pytest.mark.parametrize(
    "also",
    [
        lambda model, batches: setattr(model, "rows", list(batches)),
        lambda model, _: setattr(model, "is_ready", True),
        lambda model, _: model.center.add_(1),
        lambda model, _: SET_UP.append(1),
    ],
    ids=["examples", "a flag", "a tensor", "a global list"],
)
def test_a_number_that_may_depend_on_something_unsaved_stays_in_the_process_until_it_is_declared(also):
    def train(model, batches):
        also(model, batches)
        count(model, batches)

    silo = Silo(federated(train), state=(state := {}))
    for expected in (1, 2):
        assert trained(silo) == expected
        assert silo.notices == ["attribute steps"]
    assert state == {}
    assert 'keep=["steps"' in silo.counter.report.remarks[0].text
    for expected in (1, 2):
        silo.app = federated(train, keep=["steps"])
        assert trained(silo) == expected


@pytest.mark.parametrize(("keep", "expected"), [([], [1, 1, 1, 1]), (["steps"], [1, 1, 2, 2])])
def test_numbered_clients_store_only_what_is_declared(keep, expected):
    silos = numbered(federated(keep=keep), 2)
    assert [trained(silo) for silo in silos * 2] == expected
    assert (bool(silos[0].settings["state"]), silos[0].notices) == (bool(keep), [] if keep else ["attribute"])


def test_variables_are_named_in_the_first_round_unless_they_are_declared(monkeypatch):
    calls, seen, kept = 0, {"rows": 0}, {"rows": 0}
    monkeypatch.setitem(globals(), "STEP", 0)

    def train(model, batches):
        nonlocal calls
        calls = globals()["STEP"] = seen["rows"] = kept["rows"] = calls + 1

    silo = Silo(federated(train, keep=[kept, "steps"]), state={})
    silo.train()
    assert "has changed STEP, calls, seen['rows'], which" in silo.counter.report.remarks[0].text
    assert list(silo.app.declarations())[-1].endswith("declared by keep: kept, steps")


def test_the_call_that_makes_an_optimizer_again_is_not_counted():
    def app():
        made = []

        def train(model, batches):
            if model.steps == 0:
                made.append(torch.optim.SGD(model.parameters(), lr=1, momentum=0.5))
            model.steps += 1
            descend(model, batches, made[0])

        return federated(train, data=[torch.zeros(2)], keep=["steps"])

    silo = Silo(app(), state={})
    for steps, weight in enumerate([1, 2.5, 4.25], 1):
        silo.app = app()
        assert (trained(silo), silo.evaluate()["steps"]) == (weight, steps)


def test_each_simulated_silo_has_its_own_declared_tensor_and_counter():
    scale, counters = torch.nn.Parameter(torch.zeros(1)), {"calls": 0}

    def train(model, batches):
        counters["calls"] += 1
        scale.data += counters["calls"]
        model["w"].data.copy_(scale.data)

    app = federated(train, keep=[scale, counters])
    for silos in ([Silo(deepcopy(app), state={}) for _ in range(2)], numbered(app, 2)):
        assert [trained(silo) for silo in silos * 3] == [1, 1, 3, 3, 6, 6]


@pytest.mark.parametrize("keep", ["steps", {"steps": 0}, [3], [{"file": object()}], [torch.nn.Linear]])
def test_federate_refuses_what_it_cannot_keep(keep):
    with pytest.raises(TypeError, match=r"keep.*it must be"):
        federated(keep=keep)


@pytest.mark.parametrize(("name", "ranks", "text"), [("step", 1, "no attribute 'step'"), ("steps", 2, "several ranks")])
def test_a_silo_refuses_the_rest_when_it_joins(name, ranks, text):
    with pytest.raises(umbel.Unsupported, match=text):
        federated(keep=[name]).num_examples(umbel.Context(world_size=ranks))


def test_a_wrong_name_is_refused_without_any_data():
    with pytest.raises(umbel.Unsupported, match="no attribute 'step'"):
        Silo(federated(keep=["step"])).app.check_model(umbel.Context())


def test_persistent_workers_are_named_in_the_first_round():
    silo = Silo(federated(data=torch.utils.data.DataLoader([0, 1], num_workers=1, persistent_workers=True)))
    silo.train()
    assert "persistent workers" in silo.notices
