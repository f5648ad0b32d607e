"""Seeds random transforms that have generators of their own, as MONAI's do.

Seeding the default generators does not reach them. Unseeded, they give another model in each run. Seeded once, they
repeat the first round's augmentation after a restart, and in every round of a simulation's numbered clients.
"""

import pickle
import sys
from collections.abc import Iterator
from types import FunctionType, ModuleType
from typing import Any
from weakref import WeakKeyDictionary

import numpy as np

from umbel.sdk.seeding import MONAI, sequence

_first_states: WeakKeyDictionary[Any, bytes | None] = WeakKeyDictionary()  # of the transforms' own generators


def seed_transforms(loader: Any, seed: int, round_: int, silo: str, done: dict[int, Any]) -> None:
    """Seeds the transforms of a loader from the job's seed, the round and the silo.

    Transforms that the script has seeded alike, such as those of an image and its mask, get the same seed.

    Args:
        done: The transforms that were seeded earlier in this call, by id. They are not seeded again, so each epoch is
            augmented differently.
    """
    monai = sys.modules.get(MONAI)
    if monai is None:
        return
    seeds: dict[bytes | int, int] = {}
    for transform in [candidate for candidate in _find(loader, monai.Randomizable, set()) if id(candidate) not in done]:
        if transform not in _first_states:
            generator = vars(transform).get("R")
            _first_states[transform] = None if generator is None else pickle.dumps(generator.get_state())
        entropy = sequence(seed, round_, silo).entropy
        fresh = int(np.random.SeedSequence(entropy, spawn_key=(len(done),)).generate_state(1)[0])
        transform.set_random_state(seed=seeds.setdefault(_first_states[transform] or id(transform), fresh))
        done[id(transform)] = transform


def _find(holder: Any, kind: type, seen: set[int]) -> Iterator[Any]:
    """Yields the objects of this kind among the attributes and items of a loader, in a fixed order. A transform seeds
    the transforms within it; a dataset does not."""
    if id(holder) in seen or isinstance(holder, type | ModuleType | FunctionType) or hasattr(type(holder), "shape"):
        return
    if isinstance(holder, dict | list | tuple):
        parts = holder.values() if isinstance(holder, dict) else holder
    elif hasattr(holder, "__dict__"):
        parts = vars(holder).values()
    else:
        return
    seen.add(id(holder))
    if isinstance(holder, kind):
        yield holder
        if not hasattr(holder, "__getitem__"):
            return
    for part in parts:
        yield from _find(part, kind, seen)
