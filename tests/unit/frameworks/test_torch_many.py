"""Small torch models that are trained together give what each gives by itself."""

from typing import Any

import numpy as np
import pytest
import torch

import umbel
import umbel.torch
from umbel.sdk.api import Unsupported
from umbel.sdk.context import Context, Dataset
from umbel.sdk.many import Cohort, ManyClients

pytestmark = pytest.mark.frameworks
SIZES = {"a": 30, "b": 7, "c": 64}
CONFIG = {"epochs": 2, "batchSize": 8, "learningRate": 0.2}


def network() -> Any:
    return torch.nn.Sequential(
        torch.nn.Conv2d(1, 4, 3), torch.nn.ReLU(), torch.nn.MaxPool2d(2), torch.nn.Flatten(), torch.nn.Linear(36, 5)
    )


def examples(name: str) -> Any:
    generator = torch.Generator().manual_seed(SIZES[name])
    inputs = torch.randn(SIZES[name] + 6, 1, 8, 8, generator=generator)
    labels = torch.randint(5, (SIZES[name] + 6,), generator=generator)
    return (inputs[6:], labels[6:]), (inputs[:6], labels[:6])


def context(name: str, **more: Any) -> Context:
    return Context(silo=name, dataset=Dataset(name), config=CONFIG, seed=3, round=2, **more)


@pytest.mark.parametrize("mu", [0.0, 0.5])
def test_clients_that_are_trained_together_learn_what_each_learns_alone(mu: float) -> None:
    app = umbel.torch.federate_many(network, examples)
    assert isinstance(app, ManyClients)
    model = app.initial(context("a"))
    together = {name: np.stack([values] * 3) for name, values in model.items()}
    names = list(SIZES)
    parameters = {"mu": mu}
    cohort = Cohort(names, names, CONFIG, 3, 2, "FedProx", parameters, np.ones(3))
    trained = app.fit_many(together, cohort).parameters
    told = app.evaluate_many(together, cohort)
    for place, name in enumerate(names):
        alone = {key: values.copy() for key, values in model.items()}
        ctx = context(name, strategy="FedProx", strategy_parameters=parameters)
        app.fit(alone, ctx)
        for key, values in alone.items():
            np.testing.assert_allclose(trained[key][place], values, atol=1e-6)
            assert np.abs(values - model[key]).max() > 1e-3
        found = app.evaluate(alone, ctx)
        assert found.num_examples == told.num_examples[place] == 6
        assert found.metrics == pytest.approx({key: values[place] for key, values in told.metrics.items()}, abs=1e-5)


def test_one_step_is_one_of_torchs_own() -> None:
    app = umbel.torch.federate_many(network, examples)
    model = app.initial(context("b"))
    module = network()
    module.load_state_dict({name: torch.tensor(values) for name, values in model.items()})
    optimizer = torch.optim.SGD(module.parameters(), lr=0.2)
    inputs, labels = examples("b")[0]
    torch.nn.functional.cross_entropy(module(inputs), labels).backward()
    optimizer.step()
    ctx = Context(silo="b", dataset=Dataset("b"), config={"learningRate": 0.2})
    app.fit(model, ctx)
    for name, values in module.named_parameters():
        np.testing.assert_allclose(model[name], values.detach().numpy(), atol=1e-6)


def test_a_module_whose_buffers_change_is_refused() -> None:
    app = umbel.torch.federate_many(lambda: torch.nn.BatchNorm1d(3), examples)
    with pytest.raises(Unsupported, match=r"running_mean.*use umbel\.torch\.federate, "):
        app.initial(context("a"))


def test_the_examples_may_be_numpy_arrays() -> None:
    def arrays(name: str) -> Any:
        return tuple((inputs.double().numpy(), labels.numpy()) for inputs, labels in examples(name))

    one, other = (umbel.torch.federate_many(network, source) for source in (examples, arrays))
    model = one.initial(context("a"))
    trained = [app.fit({n: v.copy() for n, v in model.items()}, context("a")).parameters for app in (one, other)]
    np.testing.assert_allclose(trained[0]["0.weight"], trained[1]["0.weight"], atol=1e-6)


@pytest.mark.parametrize("together", [False, True])
def test_a_layer_that_the_factory_freezes_by_its_context_is_not_trained(together: bool) -> None:
    def partly_frozen(ctx: Context) -> Any:
        module = network()
        module[ctx.config["frozen"]].requires_grad_(False)
        return module

    app = umbel.torch.federate_many(partly_frozen, examples)
    for frozen, trained in ((0, 4), (4, 0)):
        ctx = Context(silo="a", dataset=Dataset("a"), config={"frozen": frozen})
        before = app.initial(ctx)
        after = {name: values.copy() for name, values in before.items()}
        if together:
            stacked = {name: values[np.newaxis] for name, values in after.items()}
            app.fit_many(stacked, Cohort(["a"], ["a"], {"frozen": frozen}, _shares=np.ones(1)))
        else:
            app.fit(after, ctx)
        moved = {name for name in before if (before[name] != after[name]).any()}
        assert moved == {f"{trained}.weight", f"{trained}.bias"}


def test_a_factory_without_a_context_is_called_once_for_silos_with_their_own_config() -> None:
    made = []

    def recorded_network() -> Any:
        made.append(network())
        return made[-1]

    app = umbel.torch.federate_many(recorded_network, examples)
    model = app.initial(context("a"))
    made.clear()
    for name, batch_size in SIZES.items():
        app.fit(model, Context(silo=name, dataset=Dataset(name), config={"batchSize": batch_size}))
    assert len(made) == 1
