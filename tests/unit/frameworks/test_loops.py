"""For each shape of loop, a silo computes what the plain script does, and sends a plan only if it is the true one."""

import contextlib
import itertools
from typing import NamedTuple

import numpy as np
import pytest
from contexts import make_context

import umbel
from umbel.sdk.context import call_of
from umbel.sdk.step_counter import StepCounter, TimeUp
from umbel.simulation.one_by_one import _step_limited_counter

from .silo import Silo, Steps, all_done

BATCHES = [(np.full((2, 1), n / 10, np.float32), np.full(2, n % 3, np.float32)) for n in range(10)]


def plain(batches, step):
    for batch in batches:
        step(batch)


def own_epochs(batches, step):
    for _ in range(3):
        plain(batches, step)


def mean_of_each_epoch(batches, step):
    for _ in range(3):
        losses = [step(batch) or 1 for batch in batches]
        assert sum(losses) / len(losses)  # divides by zero in an epoch after the deadline


def breaks(batches, step):
    for number, batch in enumerate(batches, 1):
        step(batch)
        if number == 6:
            break


def sliced(batches, step):
    first = itertools.islice(batches, 6)
    plain(first, step)


def passed_on(batches):
    yield from batches


def through_a_generator(batches, step):
    for batch in passed_on(batches):
        step(batch)


def first_six(batches):
    return itertools.islice(batches, 6)


def sliced_by_a_helper(batches, step):
    for _, batch in enumerate(first_six(batches)):
        step(batch)


def limit_over_epochs(batches, step):
    numbers = itertools.count(1)
    for _ in range(100):
        for batch in batches:
            step(batch)
            if next(numbers) == 15:
                return


def until_enough(batches, step):
    done = 0
    while done < 20:
        for batch in batches:
            step(batch)
            done += 1


def by_next(batches, step):
    iterator = iter(batches)
    for _ in range(6):
        step(next(iterator))


def beside_a_zip(batches, step):
    rates = dict(zip("ab", (1, 2), strict=True))
    with np.errstate(all="raise"):
        for batch in batches:
            step(batch)
    assert rates


def zipped_earlier(batches, step):
    held = []
    held.append(zip(range(6), batches, strict=False))
    pairs = held[0]
    for _, batch in pairs:
        step(batch)


def suppressed(batches, step):
    with contextlib.suppress(IndexError):
        for number, batch in enumerate(batches):
            step(batch)
            assert "abcde"[number]  # an IndexError ends the loop after six steps


class Plan(NamedTuple):
    steps: int  # in one call
    certain: bool  # whether that number can be known when the loop is cut


SHAPES = {
    plain: Plan(10, certain=True),
    own_epochs: Plan(30, certain=True),
    through_a_generator: Plan(10, certain=True),
    mean_of_each_epoch: Plan(30, certain=False),
    breaks: Plan(6, certain=False),
    sliced: Plan(6, certain=False),
    sliced_by_a_helper: Plan(6, certain=False),
    limit_over_epochs: Plan(15, certain=False),
    until_enough: Plan(20, certain=False),
    by_next: Plan(6, certain=False),
    beside_a_zip: Plan(10, certain=True),
    zipped_earlier: Plan(6, certain=False),
    suppressed: Plan(6, certain=False),
}


def by_hand(shape, calls):
    """Returns the weight after each step of SGD on half the squared error."""
    weights = [0.0]

    def step(batch):
        inputs, targets = batch
        error = weights[-1] * inputs[0, 0] - targets[0]
        weights.append(weights[-1] - 0.1 * error * inputs[0, 0])

    for _ in range(calls):
        shape(BATCHES, step)
    return weights


def with_torch(shape, **more):
    import torch

    def train(model, batches):
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1)

        def step(batch):
            inputs, targets = batch
            optimizer.zero_grad()
            ((model["w"] * inputs[0, 0] - targets[0]) ** 2 / 2).backward()
            optimizer.step()

        shape(batches, step)

    module = torch.nn.ParameterDict({"w": torch.zeros(1)})
    return umbel.torch.federate(module, train, lambda m, _: {"loss": m["w"]}, lambda: (BATCHES, BATCHES), **more)


def with_sklearn(shape, **more):
    from sklearn.linear_model import SGDRegressor

    def train(model, batches):
        def step(batch):
            inputs, targets = batch
            model.partial_fit(inputs[:1].astype(float), targets[:1])

        shape(batches, step)

    model = SGDRegressor(penalty=None, fit_intercept=False, learning_rate="constant", eta0=0.1)
    functions = train, lambda m, _: {"loss": m.coef_}, lambda: (BATCHES, BATCHES)
    return umbel.sklearn.federate(model, *functions, features=1, classes=None, **more)


frameworks = pytest.mark.parametrize("app", [pytest.param(with_torch, marks=pytest.mark.frameworks), with_sklearn])


def has_weight(silo, weight):
    """Both apps report their one weight as the loss."""
    return silo.evaluate()["loss"] == pytest.approx(weight, abs=1e-5)


@frameworks
@pytest.mark.parametrize("shape", SHAPES)
def test_rounds_equal_the_plain_script(app, shape):
    silo = Silo(app(shape), config={"epochs": 2})
    for rounds in (1, 2, 3):
        assert silo.train() == all_done(2 * SHAPES[shape].steps)
        assert has_weight(silo, by_hand(shape, 2 * rounds)[-1])
        assert not silo.notices


@frameworks
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize(("epochs", "finished"), [(1, 0), (3, 0), (3, 1)])
def test_a_cut_sends_what_the_plain_script_had(app, shape, epochs, finished):
    silo = Silo(app(shape), config={"epochs": epochs})
    steps, certain = SHAPES[shape]
    cut = finished * steps + 5
    assert silo.train(cut) == Steps(done=cut, planned=epochs * steps if certain else 0, partial=True)
    assert has_weight(silo, by_hand(shape, epochs)[cut])
    assert silo.notices == ([] if certain else ["no plan"])


@pytest.mark.frameworks
@pytest.mark.parametrize(("shape", "stops_early", "planned"), [(sliced_by_a_helper, False, 10), (plain, True, 0)])
def test_a_declaration_takes_the_place_of_the_source(shape, stops_early, planned):
    silo = Silo(with_torch(shape, stops_early=stops_early))
    assert silo.train(cut_at=5) == Steps(done=5, planned=planned, partial=True)
    assert silo.notices == []


@frameworks
def test_steps_replace_epochs_and_go_on_through_the_loader(app):
    silo = Silo(app(plain, steps=lambda ctx: ctx.config["steps"]), config={"steps": 7, "epochs": 5})
    assert silo.train() == all_done(7)
    assert silo.train() == all_done(7)
    assert silo.train(cut_at=3) == Steps(done=3, planned=7, partial=True)
    assert has_weight(silo, by_hand(plain, 2)[7 + 7 + 3])


class Stream:
    def __iter__(self):
        return iter(BATCHES)


class SizedStream(Stream):
    def __len__(self):
        return len(BATCHES)


@pytest.mark.parametrize(
    ("stream", "batches", "notices"), [(SizedStream, (0, 1, 2, 3), []), (Stream, (0, 1) * 2, ["same rows"])]
)
def test_steps_go_on_through_a_stream_or_say_that_they_cannot(stream, batches, notices):
    read = []
    for round_ in (1, 2):
        ctx = umbel.Context(round=round_)
        read += ctx.steps(stream(), steps=2)
    assert list(map(id, read)) == [id(BATCHES[n]) for n in batches]
    assert [remark.about for remark in call_of(ctx).report.remarks] == notices


def test_a_setting_named_steps_is_the_scripts_own():
    assert Silo(with_sklearn(plain), config={"steps": 3}).train() == all_done(10)


def test_half_an_epoch():
    silo = Silo(with_sklearn(plain), config={"epochs": 1.5})
    assert silo.train() == all_done(15)
    assert has_weight(silo, by_hand(plain, 2)[15])


@pytest.mark.parametrize("steps", [0, 2.5, "3", True])
def test_steps_are_a_positive_integer(steps):
    with pytest.raises(ValueError, match="it must be a positive integer"):
        Silo(with_sklearn(plain, steps=steps)).train()


def test_steps_that_the_script_would_ignore_are_refused():
    with pytest.raises(ValueError, match="need a loop"):
        Silo(with_sklearn(lambda _, step: plain(BATCHES, step), steps=3)).train()


def test_a_second_loop_that_only_measures_is_no_part_of_a_plan():
    def measures(batches, step):
        plain(batches, step)
        plain(batches, len)

    assert Silo(with_sklearn(measures)).train(cut_at=5) == Steps(done=5, planned=0, partial=True)


@pytest.mark.frameworks
def test_a_look_at_the_first_batch_is_no_step():
    def looks(batches, step):
        next(iter(batches))
        plain(batches, step)

    assert Silo(with_torch(looks)).train() == all_done(10)


def begins_again(batches, step):
    """The loop of Ignite, which takes the end of the batches for the end of a pass."""
    rows = iter(batches)
    for _ in range(10):
        if (batch := next(rows, None)) is None and (batch := next(rows := iter(batches), None)) is None:
            break
        step(batch)


@pytest.mark.parametrize(("shape", "steps"), [(begins_again, 5), (plain, 5), (own_epochs, 15)])
def test_a_simulated_straggler_gets_its_share_of_the_steps_once(shape, steps):
    silo = Silo(with_sklearn(shape))
    silo.app.fit(silo.model, silo.context(counter=(counter := _step_limited_counter(0.5))))
    assert counter.done == steps


def own_break(ctx):
    for step in ctx.steps(range(100)):
        if step == 9:
            break


def stated(ctx):
    ctx.progress(0, 10)
    own_break(ctx)


def asks(ctx):
    for _ in ctx.steps(range(10)):
        if ctx.should_stop:
            break


def asks_after_each_epoch(ctx):
    for _ in range(2):
        for _ in ctx.steps(range(5)):
            pass
        if ctx.should_stop:
            break


def stops_early(ctx):
    for step in range(1, 11):
        ctx.progress(step, 100)


def reports_each_epoch(ctx):
    for _ in ctx.epochs(range(3), 2):
        for step in range(1, 6):
            if ctx.should_stop:
                break
            ctx.progress(step, 5)


def done_and_planned(loop, cut):
    counter = StepCounter(is_time_up=lambda: counter.done >= cut)
    loop(make_context(counter=counter))
    counter.close()
    return counter.done, counter.planned


@pytest.mark.parametrize(
    ("loop", "when_cut"),
    [(own_break, (9, 0)), (stated, (9, 10)), (asks, (9, 10)), (stops_early, (10, 10)), (reports_each_epoch, (9, 10))],
)
def test_a_client_of_ones_own_that_makes_ten_steps(loop, when_cut):
    assert done_and_planned(loop, cut=1000) == (10, 10)
    assert done_and_planned(loop, cut=9) == when_cut


def test_epochs_that_were_never_begun_are_in_no_plan():
    assert done_and_planned(asks_after_each_epoch, cut=3) == (3, 0)


def test_an_endless_loop_of_ones_own_is_ended_with_the_line_to_write(monkeypatch):
    def endless(ctx):
        while True:
            list(ctx.steps(range(10)))

    monkeypatch.setattr("umbel.sdk.step_counter.MANY_EMPTY_PASSES", 100)
    with pytest.raises(TimeUp, match=r"if ctx\.should_stop: break"):
        done_and_planned(endless, cut=5)
