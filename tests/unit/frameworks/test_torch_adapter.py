"""What a torch script may do to the module in `train` and `evaluate`, and what the next call gets."""

import copy
from functools import partial
from multiprocessing.reduction import ForkingPickler

import numpy as np
import pytest
import torch
from contexts import make_context
from torch.nn.utils import prune

import umbel.torch
from umbel import Buffer, Context
from umbel.client.initial import make
from umbel.sdk.api import Frozen
from umbel.sdk.seeding import seed_globals
from umbel.sdk.step_counter import StepCounter

pytestmark = [pytest.mark.frameworks, pytest.mark.filterwarnings("default")]

BATCHES = [(torch.ones(2, 1), torch.zeros(2, 1))] * 5


def examples(ctx):
    return BATCHES, BATCHES


def line():
    return torch.nn.Linear(1, 1, bias=False)


def slide(module, batches, rate=0.1):
    """Gradient 1 a step."""
    optimizer = torch.optim.SGD(module.parameters(), lr=rate)
    for _ in batches:
        optimizer.zero_grad()
        module.weight.sum().backward()
        optimizer.step()


def context(counter=None, epochs=1, **more):
    return make_context(config={"epochs": epochs}, counter=counter or StepCounter(), round=more.pop("round", 1), **more)


def fit(app, counter=None, start=0.0, **more):
    return app.fit({"weight": np.full((1, 1), start, np.float32)}, context(counter, **more)).parameters["weight"].item()


def federate(train, evaluate=lambda module, batches: {}, source=line):
    return umbel.torch.federate(source, train, evaluate, examples)


def test_additions_to_the_module_are_removed_before_the_next_call():
    seen = []

    def train(module, batches):
        assert not hasattr(module, "mine")
        assert not module._forward_hooks
        assert module.weight.requires_grad
        seen.append(len(module.log))
        module.mine = True
        module.log.append(1)
        module.register_forward_hook(lambda *_: None)
        module.weight.kept = 1
        module.weight.requires_grad_(False)
        torch.nn.utils.parametrizations.orthogonal(module)

    def source():
        made = line()
        made.log = []
        return made

    app = federate(train, source=source)
    fit(app, epochs=2)
    fit(app)
    assert seen == [0, 1, 2], "the factory's own list keeps its entries"


def test_a_replaced_layer_is_restored_with_the_trained_weights():
    def train(module, batches):
        module.weight = torch.nn.Parameter(module.weight.detach() + 1)

    assert fit(federate(train), epochs=3) == 3


def as_mapping(module, batches):
    """As with `torch.func`: the trained parameters are returned, without the buffers."""
    return {name: p.detach() + (1 if p.requires_grad else 0) for name, p in module.named_parameters()}


def averaged(module, batches):
    average = torch.optim.swa_utils.AveragedModel(module)
    with torch.no_grad():
        module[1].weight += 1
        average.update_parameters(module)
        module[1].weight += 5
    return average


def pruned(module, batches):
    prune.l1_unstructured(module[1], "weight", 1)
    with torch.no_grad():
        module[1].weight_orig += 1


def doubled(module, batches):
    class Double(torch.nn.Module):
        def forward(self, value):
            return 2 * value

        def right_inverse(self, value):
            return value / 2

    torch.nn.utils.parametrize.register_parametrization(module[1], "weight", Double())
    with torch.no_grad():
        module[1].parametrizations.weight.original += 0.5


@pytest.mark.parametrize(
    ("train", "trained"), [(as_mapping, [1, 1]), (averaged, [1, 1]), (pruned, [0, 1]), (doubled, [1, 1])]
)
def test_the_weights_that_the_script_trained_are_sent(train, trained):
    def source():
        made = torch.nn.Sequential(torch.nn.Linear(1, 1), torch.nn.Linear(2, 1, bias=False))
        made.register_buffer("scale", torch.ones(1))
        made[0].requires_grad_(False)
        return made

    app = federate(train, source=source)
    parameters = {"1.weight": np.zeros((1, 2), np.float32), "scale": np.ones(1, np.float32)}
    for _ in range(2):  # the second call is not disturbed by what the first one has changed
        assert sorted(app.fit(dict(parameters), context()).parameters["1.weight"][0].tolist()) == trained


def test_an_evaluation_may_compute_gradients():
    def slope(module, batches):
        at = torch.ones(1, 1, requires_grad=True)
        return {"loss": torch.autograd.grad(module(at).sum(), at)[0].item()}

    found = federate(slide, slope).evaluate({"weight": np.full((1, 1), 3, np.float32)}, context())
    assert found.metrics == {"loss": 3}


def test_the_proximal_term_reaches_the_rows_of_a_sparse_embedding_that_were_used():
    def train(module, batches):
        optimizer = torch.optim.SGD(module.parameters(), lr=1.0)
        for _ in range(2):
            optimizer.zero_grad()
            module(torch.tensor([1])).sum().backward()
            optimizer.step()

    app = federate(train, source=lambda: torch.nn.Embedding(3, 1, sparse=True))
    update = app.fit({"weight": np.zeros((3, 1), np.float32)}, context(strategy_parameters={"mu": 0.5}))
    assert update.parameters["weight"].ravel().tolist() == [0, -1.5, 0]  # -1, and then -1 + 0.5


def test_a_script_may_copy_its_batches_and_send_them_to_workers():
    def train(module, batches):
        sent = ForkingPickler.loads(ForkingPickler.dumps(batches))
        return {"plain lists": type(copy.deepcopy(batches)) is list and type(sent) is list and len(sent) == 5}

    assert federate(train).fit({"weight": np.zeros((1, 1), np.float32)}, context()).metrics == {"plain lists": True}


def test_a_third_argument_with_another_meaning():
    def on(module, batches, device):
        return {"on the processor": device == "cpu"}

    assert federate(on).fit({"weight": np.zeros((1, 1), np.float32)}, context()).metrics == {"on the processor": True}
    with pytest.raises(TypeError, match=r"`train` needs optimizer; add a default value or create it inside"):
        federate(lambda module, batches, optimizer: None)


def test_an_optimiser_that_the_script_keeps_goes_on_working():
    kept = []

    def train(module, batches):
        kept[:] = kept or [torch.optim.SGD(module.parameters(), lr=1.0)]
        module.weight.sum().backward()
        kept[0].step()

    app = federate(train)
    assert [fit(app), fit(app)] == [-1, -1]


def test_work_done_with_another_loader_counts_by_the_steps_of_the_optimiser():
    counter = StepCounter()
    assert fit(federate(lambda module, batches: slide(module, range(7))), counter, epochs=2) == pytest.approx(-1.4)
    assert (counter.done, counter.planned) == (14, 0)
    assert not counter.partial
    assert not counter.nothing_done


def test_a_stream_has_no_length_and_is_counted_by_reading_it():
    class Stream(torch.utils.data.IterableDataset):
        def __iter__(self):
            return iter(torch.ones(10, 3))

    loader, counter = torch.utils.data.DataLoader(Stream(), batch_size=4), StepCounter()
    app = umbel.torch.federate(line, slide, lambda module, batches: {}, lambda ctx: (loader, loader))
    assert app.num_examples(context()) == 10
    fit(app, counter)
    assert (counter.done, counter.planned) == (3, 0)


def test_an_epoch_that_the_script_ends_early_reduces_the_plan():
    counter = StepCounter()
    fit(federate(lambda module, batches: slide(module, zip(batches, range(2), strict=False))), counter, epochs=2)
    assert not counter.partial


def three(module, batches, ctx):
    return {"round": ctx.round}


def named(module, batches, rate=3, *, ctx=None):
    return {"round": ctx.round}


class Script:
    def train(self, module, batches, context):
        return {"round": context.round}

    def __call__(self, module, batches, ctx, more=1):
        return {"round": ctx.round}


@pytest.mark.parametrize("train", [three, named, Script().train, Script(), partial(named, rate=1)])
def test_a_function_with_a_third_argument_gets_the_context(train):
    update = federate(train).fit({"weight": np.zeros((1, 1), np.float32)}, context(round=7))
    assert update.metrics == {"round": 7}


@pytest.mark.parametrize(
    "train", [slide, lambda *args: {"got": len(args)}, lambda m, b, **more: {"got": 2 + len(more)}]
)
def test_other_functions_get_no_context(train):
    metrics = federate(train).fit({"weight": np.zeros((1, 1), np.float32)}, context()).metrics
    assert metrics in ({}, {"got": 2})


@pytest.mark.parametrize("train", [lambda m, x, y, ctx: None, lambda ctx, m, b: None])
def test_a_function_that_cannot_be_called_is_refused_at_once(train):
    with pytest.raises(TypeError, match="`train` needs"):
        federate(train)


async def slowly(module, batches):
    pass


@pytest.mark.parametrize("train", [slowly, partial(slowly), lambda module, batches: (yield)])
def test_a_function_whose_call_does_nothing_is_refused_at_once(train):
    with pytest.raises(TypeError, match="make it a plain function"):
        federate(train)


def test_a_context_that_was_kept_describes_the_current_round():
    kept, rounds = [], []

    def keeping(ctx):
        kept.append(ctx)
        return BATCHES, BATCHES

    app = umbel.torch.federate(line, lambda m, b: rounds.append(kept[0].round), lambda m, b: {}, keeping)
    app.num_examples(context(round=0))
    for number in (1, 2):
        fit(app, round=number)
    assert rounds == [1, 2]


def test_names_are_those_of_the_plain_module():
    class Wrapped(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self._orig_mod = line()

    made = federate(slide, source=lambda: torch.nn.Sequential(Wrapped())).initial(Context())
    assert set(made) == {"0.weight"}
    app = federate(lambda module, batches: None, source=lambda: torch.nn.DataParallel(line()))
    assert set(app.initial(Context())) == {"weight"}
    older = app.fit({"module.weight": np.zeros((1, 1), np.float32)}, context()).parameters
    assert set(older) == {"module.weight"}


def test_a_buffer_under_two_names_is_a_buffer_under_both():
    norm = torch.nn.BatchNorm1d(1)
    made = federate(slide, source=lambda: torch.nn.Sequential(norm, norm)).initial(Context())
    assert isinstance(made["0.running_var"], Buffer)
    assert isinstance(made["1.running_var"], Buffer)


def test_the_proximal_term_has_the_scale_of_the_gradients():
    """A fused optimiser divides the gradients itself, after the term was added."""

    def train(module, batches):
        optimizer = torch.optim.SGD(module.parameters(), lr=0.1, fused=True)
        scaler = torch.amp.GradScaler("cpu", init_scale=1024.0)
        for _ in range(2):
            optimizer.zero_grad()
            scaler.scale(module.weight.sum()).backward()
            scaler.step(optimizer)
            scaler.update()

    app = federate(train)
    assert fit(app, strategy="FedProx", strategy_parameters={"mu": 2.0}) == pytest.approx(-0.1 - 0.1 * (1 - 0.2))


class Subclass(torch.optim.SGD):
    def step(self, *arguments, **named):
        return super().step(*arguments, **named)


class Wrapper(torch.optim.Optimizer):
    def __init__(self, parameters, lr):
        self.inner = torch.optim.SGD(parameters, lr)
        super().__init__(self.inner.param_groups, {})

    def step(self, *arguments, before=lambda: None, **named):
        before()
        return self.inner.step(*arguments, **named)


@pytest.mark.parametrize("to_none", [True, False])
@pytest.mark.parametrize(
    ("before_step", "inside_step"),
    [
        (["zero_grad", "backward"], ["copy"]),
        (["zero_grad"], ["backward", "copy"]),
        ([], ["zero_grad", "backward", "copy"]),
        (["zero_grad", "backward", "copy"], ["zero_grad", "backward", "copy"]),
    ],
    ids=["a copy", "backward", "zero_grad too", "also before"],
)
def test_the_proximal_term_is_added_once_whatever_a_step_does_to_the_gradients(before_step, inside_step, to_none):
    def train(module, batches):
        weight = module.weight
        optimizer = Wrapper(module.parameters(), lr=0.1)
        actions = {
            "zero_grad": lambda: optimizer.zero_grad(set_to_none=to_none),
            "backward": lambda: weight.sum().backward(),
            "copy": lambda: setattr(weight, "grad", 1.0 * weight.grad),
        }

        def run(names):
            for name in names:
                actions[name]()

        for _ in range(3):
            run(before_step)
            optimizer.step(before=lambda: run(inside_step))

    weight = fit(federate(train), strategy="FedProx", strategy_parameters={"mu": 2.0})
    assert weight == pytest.approx(-0.1 * (1 + 0.8 + 0.8**2))


@pytest.mark.parametrize("kind", [torch.optim.SGD, Subclass, Wrapper])
def test_the_proximal_term_is_added_if_the_step_computes_the_gradients(kind):
    """Trainers that pass their loss to the optimiser as a closure do this."""

    def train(module, batches):
        optimizer = kind(module.parameters(), lr=0.1)

        def closure():
            optimizer.zero_grad()
            loss = module.weight.sum()
            loss.backward()
            return loss

        optimizer.step(closure)
        losses.append(optimizer.step(closure=closure).item())

    losses = []
    app = federate(train)
    assert fit(app, strategy="FedProx", strategy_parameters={"mu": 2.0}) == pytest.approx(-0.1 - 0.1 * (1 - 0.2))
    assert losses == [pytest.approx(-0.1 + 0.1**2)]


def test_parts_stay_in_the_mode_that_the_factory_gave_them():
    def source():
        module = torch.nn.Sequential(torch.nn.Linear(1, 1), torch.nn.BatchNorm1d(1))
        module[1].eval()
        return module

    modes = []
    app = federate(lambda module, batches: modes.append([part.training for part in module]), source=source)
    other = federate(lambda module, batches: modes.append(module.training), source=lambda: line().eval())
    for client in (app, other):
        client.fit({name: array.copy() for name, array in make(client, 0, {}).arrays.items()}, context())
    parts_are_training, whole_is_training = modes
    assert parts_are_training == [True, False]
    assert whole_is_training is True


class Masked(torch.nn.Module):
    """Has an attention mask as a buffer. Its infinities have no mean."""

    def __init__(self):
        super().__init__()
        self.weight = torch.nn.Parameter(torch.ones(1))
        self.register_buffer("mask", torch.full((3, 3), -torch.inf).triu(1))


def test_complex_numbers_are_sent_as_pairs_of_real_ones():
    def source():
        made = torch.nn.Module()
        made.weight = torch.nn.Parameter(torch.tensor([1 + 2j]))
        made.register_buffer("angles", torch.tensor([3j]))
        return made

    def train(module, batches):
        stepper = torch.optim.SGD(module.parameters(), lr=1.0)
        (module.weight.abs() ** 2).sum().backward()  # its gradient is twice the weight
        stepper.step()
        assert module.angles.item() == 3j

    app = federate(train, source=source)
    first = make(app, 0, {})
    assert (first.arrays["weight"].tolist(), first.buffers) == ([[1, 2]], ["angles"])
    assert app.fit(first.arrays, context()).parameters["weight"].tolist() == [[-1, -2]]


def test_a_mask_of_infinities_stays_in_the_silo():
    app = federate(lambda module, batches: None, source=Masked)
    made = make(app, 0, {})
    assert list(made.arrays) == ["weight"]
    assert list(made.frozen) == ["mask"]
    assert set(app.fit({"weight": np.zeros(1, np.float32)}, context()).parameters) == {"weight"}
    app = federate(lambda module, batches: module.mask.zero_(), source=Masked)
    with pytest.raises(ValueError, match=r"'mask' contained infinite values .* initialize it with finite values"):
        app.fit({"weight": np.zeros(1, np.float32)}, context())


class Adapted(torch.nn.Module):
    def __init__(self, dtype=torch.float32):
        super().__init__()
        self.base = torch.nn.Linear(2, 1, dtype=dtype).requires_grad_(False)
        self.own = torch.nn.Linear(2, 1, dtype=dtype)

    def forward(self, x):
        return self.base(x) + self.own(x)


def own_part(app):
    made = app.initial(Context())
    assert {name for name, value in made.items() if isinstance(value, Frozen)} == {"base.weight", "base.bias"}
    return {name: value for name, value in made.items() if name.startswith("own.")}


def test_frozen_weights_stay_and_are_the_same_wherever_they_are_made():
    app, other = (federate(lambda module, batches: None, source=Adapted) for _ in range(2))
    assert set(app.fit(own_part(app), context()).parameters) == {"own.weight", "own.bias"}
    torch.manual_seed(5)
    other.num_examples(context())
    other.fit(own_part(app), context(silo="b"))
    first, second = (made.initial(Context())["base.weight"].array for made in (app, other))
    np.testing.assert_array_equal(first, second)


def test_evaluating_in_half_precision_leaves_frozen_weights_as_they_were():
    app = federate(lambda module, batches: None, lambda module, batches: module.half() and {}, source=Adapted)
    before = app.initial(Context())["base.weight"].array.copy()
    app.evaluate(own_part(app), context())
    app.fit(own_part(app), context())
    np.testing.assert_array_equal(app.initial(Context())["base.weight"].array, before)


def test_a_script_that_trains_frozen_weights_is_refused():
    def train(module, batches):
        with torch.no_grad():
            module.base.weight += 1

    app = federate(train, source=Adapted)
    with pytest.raises(ValueError, match=r"'base.weight' was frozen when .* freeze it in `train`"):
        app.fit(own_part(app), context())


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
def test_parameters_of_two_bytes_train_and_keep_their_type(dtype):
    def train(module, batches):
        with torch.no_grad():
            module.own.weight += 1

    app = federate(train, source=lambda: Adapted(dtype))
    start = own_part(app)
    trained = app.fit({name: array.copy() for name, array in start.items()}, context()).parameters["own.weight"]
    assert trained.dtype.name == str(dtype).removeprefix("torch.")
    np.testing.assert_array_equal(trained, start["own.weight"] + start["own.weight"].dtype.type(1))


def another(app):
    """Returns what a simulation makes for the next virtual client."""
    copied = copy.deepcopy(app)
    app.share_with(copied)
    return copied


def test_virtual_clients_share_the_module_and_nothing_that_was_done_to_it():
    made = []

    def source():
        made.append(1)
        return torch.nn.Sequential(torch.nn.Linear(1, 4), torch.nn.BatchNorm1d(4), torch.nn.Dropout(), line_of_four())

    def line_of_four():
        return torch.nn.Linear(4, 1)

    def train(module, batches):
        optimizer = torch.optim.Adam(module.parameters(), lr=0.1)
        for inputs, _ in batches:
            optimizer.zero_grad()
            module(inputs * torch.rand(2, 1)).square().sum().backward()
            optimizer.step()
        module[3].requires_grad_(False)

    def trained(client, silo):
        ctx = context(silo=silo, seed=5)
        seed_globals(5, 1, silo)
        parameters = {name: np.array(value) for name, value in first.items()}
        return {name: value.copy() for name, value in client.fit(parameters, ctx).parameters.items()}

    app = federate(train, source=source)
    first = {name: getattr(value, "array", value) for name, value in app.initial(context(seed=5)).items()}
    alone = trained(copy.deepcopy(app), "b")
    assert len(made) == 2
    trained(another(app), "a")
    shared = trained(another(app), "b")
    assert len(made) == 2
    for name, values in alone.items():
        np.testing.assert_array_equal(shared[name], values)


def test_a_module_that_depends_on_the_context_is_not_shared():
    made = []

    def source(ctx):
        made.append(ctx.silo)
        return line()

    app = federate(slide, source=source)
    for silo in ("a", "b"):
        fit(another(app), silo=silo)
    assert made == ["a", "b"]
