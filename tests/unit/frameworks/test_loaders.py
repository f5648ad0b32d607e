"""The loaders that `federate` takes, and the batches that stand in for them."""

import itertools
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest

from umbel import Context
from umbel.frameworks.common.adapter import Adapter
from umbel.sdk.api import Unsupported, Update
from umbel.sdk.context import call_of


class Recording(Adapter):
    """An adapter without a framework, whose `train` gets only the batches."""

    def initial(self, ctx: Context) -> dict[str, Any]:
        return {"w": np.zeros(1)}

    def _fit(self, parameters: dict[str, Any], ctx: Context) -> Update:
        for batches in self._epochs(ctx):
            self._train(None, batches, ctx)
        return Update(parameters)

    def _measure(self, parameters: Any, batches: Any, ctx: Context) -> dict[str, float]:
        return {"loss": float(sum(batches))}


def client(train: Callable[..., Any], loader: Any, steps: int | None = 3, *, counted: bool = True) -> Recording:
    app = Recording(train, lambda model, batches: {}, lambda: (loader, None), steps)
    return app.declare((lambda batches: 50) if counted else None, None)


def fit(app: Recording, round_: int) -> int:
    """Returns the steps that were counted."""
    app.fit({}, ctx := Context(round=round_))
    return call_of(ctx).counter.done


@pytest.mark.parametrize("read", [list, lambda batches: [next(batches) for _ in range(3)]], ids=["loop", "next"])
def test_an_endless_iterator_goes_on_from_round_to_round(read: Callable[[Any], list[int]]) -> None:
    seen: list[list[int]] = []
    app = client(lambda model, batches: seen.append(read(batches)), itertools.count())
    assert app.num_examples(Context()) == 50
    assert fit(app, round_=1) == 3
    assert fit(app, round_=2) == 3
    assert seen == [[0, 1, 2], [3, 4, 5]]
    with pytest.raises(Unsupported, match="infinite stream of batches"):
        app.training_loss({}, Context())


@pytest.mark.parametrize(("steps", "counted"), [(None, True), (3, False)])
def test_an_iterator_needs_both_declarations(steps: int | None, counted: bool) -> None:
    with pytest.raises(TypeError, match="steps=…, num_examples=…"):
        client(lambda model, batches: None, itertools.count(), steps, counted=counted).num_examples(Context())


def test_an_iterator_that_ends_is_an_error() -> None:
    app = client(lambda model, batches: list(batches), iter(range(4)))
    assert fit(app, 1) == 3
    with pytest.raises(ValueError, match="is exhausted; make it infinite"):
        fit(app, 2)


class Stream:
    scale = 1

    def __iter__(self) -> Iterator[int]:
        return (self.scale * number for number in (1, 2))


def test_the_batches_of_a_stream_are_true_and_pass_on_an_assignment() -> None:
    def train(model: Any, batches: Any) -> None:
        batches.scale = 10
        seen.extend(batches if batches else ())

    seen: list[int] = []
    fit(client(train, loader := Stream(), None), 1)
    assert (seen, loader.scale) == ([10, 20], 10)


def test_the_batches_pass_on_a_deletion() -> None:
    def train(model: Any, batches: Any) -> None:
        batches.scale = 10
        del batches.scale
        seen.extend(batches)

    seen: list[int] = []
    fit(client(train, Stream(), None), 1)
    assert seen == [1, 2]


def test_a_loader_with_next_that_starts_again_needs_no_steps() -> None:
    class Peekable(Stream):
        def __next__(self) -> int:
            return 1

    assert fit(client(lambda model, batches: list(batches), Peekable(), None), 1) == 2
