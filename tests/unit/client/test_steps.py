"""Counts of finished and planned steps, and the early end of a training."""

import pytest
from contexts import end_time, make_context

from umbel.sdk.step_counter import StepCounter


@pytest.fixture
def counter():
    return StepCounter()


@pytest.fixture
def ctx(counter):
    return make_context(counter=counter)


def test_counts_every_batch_of_every_epoch(ctx, counter):
    assert list(ctx.steps("abc", epochs=2)) == list("abcabc")
    assert (counter.done, counter.planned, counter.partial) == (6, 6, False)


def test_the_plan_is_known_before_the_first_step(ctx, counter):
    ctx.steps("abc", epochs=2)
    assert (counter.done, counter.planned) == (0, 6)


def test_ends_after_the_current_step(ctx, counter):
    seen = []
    for batch in ctx.steps("abc", epochs=2):
        seen.append(batch)
        if len(seen) == 4:
            end_time(counter)
    assert seen == list("abca")
    assert (counter.done, counter.planned, counter.partial) == (4, 6, True)
    assert ctx.should_stop


def test_a_loader_without_a_length_has_no_plan(ctx, counter):
    class Endless:
        def __iter__(self):
            return iter("ab")

    assert list(ctx.steps(Endless(), epochs=2)) == list("abab")
    assert (counter.done, counter.planned, counter.partial) == (4, 0, False)


def test_a_loader_without_a_length_makes_the_whole_plan_unknown(ctx, counter):
    list(ctx.steps(["a"]))
    list(ctx.steps(iter("ab")))
    list(ctx.steps(["a"]))
    assert (counter.done, counter.planned) == (4, 0)


def test_a_step_that_is_left_by_break_counts(ctx, counter):
    for _ in ctx.steps("abc"):
        break
    assert counter.done == 1


def test_passes_share_one_plan_and_look_like_their_loader(ctx, counter):
    class Loader(list):
        dataset = "the data set"

    passes = []
    for batches in ctx.epochs(Loader("abc"), 3):
        assert (len(batches), batches.dataset) == (3, "the data set")
        passes.append(list(batches))
        if len(passes) == 2:
            end_time(counter)
    assert passes == [list("abc"), list("abc")]
    assert (counter.done, counter.planned) == (6, 9)


def test_a_pass_that_was_loading_when_the_time_ended_has_one_batch(ctx, counter):
    class Slow(list):
        def __iter__(self):
            if counter.done:
                end_time(counter)
            return super().__iter__()

    assert [list(batches) for batches in ctx.epochs(Slow("abc"), 3)] == [list("abc"), ["a"]]
    assert (counter.done, counter.planned) == (4, 9)


def test_own_epochs_over_one_pass_end_when_the_time_ends(ctx, counter):
    (batches,) = ctx.epochs("abc")
    seen = []
    for _ in range(50):
        for batch in batches:
            seen.append(batch)
            if len(seen) == 4:
                end_time(counter)
    assert seen == list("abca")


def test_a_custom_loop_reports_its_progress(ctx, counter):
    ctx.progress(3, 10)
    end_time(counter)
    assert ctx.should_stop
    assert (counter.done, counter.planned, counter.partial) == (3, 10, True)
    ctx.progress(4)
    assert (counter.done, counter.planned) == (4, 0)


@pytest.mark.parametrize(("done", "planned"), [(-1, 3), (4, 3)])
def test_an_impossible_progress_is_refused(ctx, done, planned):
    with pytest.raises(ValueError, match="0 ≤ done ≤ planned"):
        ctx.progress(done, planned)


def test_a_negative_number_of_epochs_is_refused(ctx):
    with pytest.raises(ValueError, match="epochs is -1"):
        ctx.steps("a", epochs=-1)
