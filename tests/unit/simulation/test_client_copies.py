"""Each virtual client has attributes of its own, whatever the user's class looks like."""

from pathlib import Path
from typing import Any

import pytest

import umbel
from umbel.errors import UmbelError
from umbel.simulation.client_copies import copier

from .experiment import client, manifest, simulate


def copy_of(app: Any) -> Any:
    return copier(app)()


class Plain(umbel.Client):
    def __init__(self, **attributes: Any) -> None:
        vars(self).update(attributes)

    def num_examples(self, ctx: umbel.Context) -> int:
        return 1

    def fit(self, parameters: dict[str, Any], ctx: umbel.Context) -> umbel.Update:
        return umbel.Update(parameters)


class Slotted(Plain):
    __slots__ = ("count",)


class Restored(Plain):
    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, restored=True)


def test_attributes_are_copied() -> None:
    app = Plain(rate=0.1, seen=[1])
    copied: Any = copy_of(app)
    copied.rate, copied.new = 0.2, True
    copied.seen.append(2)
    assert vars(app) == {"rate": 0.1, "seen": [1]}
    assert vars(copy_of(Plain(rate=0.1))) == {"rate": 0.1}


def test_a_class_may_say_how_it_is_copied() -> None:
    slotted: Any = Slotted()
    slotted.count = 3
    assert copy_of(slotted).count == 3
    assert vars(copy_of(Restored(rate=0.1))) == {"rate": 0.1, "restored": True}


@pytest.mark.parametrize(
    ("part", "cause"),
    [
        ("itertools.count()", "itertools.count"),
        ("(step for step in range(9))", "generator"),
        ("threading.Lock()", "_thread.lock"),
        ("{'lock': threading.Lock(), 'seen': []}", "_thread.lock"),
    ],
)
def test_silos_do_not_share_what_cannot_be_copied(tmp_path: Path, part: str, cause: str) -> None:
    client(tmp_path)
    with (tmp_path / "steady.py").open("a") as file:
        file.write(f"import itertools, threading\napp.part = {part}\n")
    with pytest.raises(UmbelError, match=rf"cannot be copied for each simulated silo .*'{cause}'.* create that part"):
        simulate(manifest(tmp_path), population=3, dataset="part-{client}")
