"""Random numbers that depend only on a seed, the round and the silo.

The seed is the job's public one, which has 32 bits, or a silo's secret, which has 128.
"""

import contextlib
import hashlib
import importlib.util
import pickle
import random
import secrets
import sys
from collections.abc import Iterator, Sequence
from functools import cache
from importlib.machinery import ModuleSpec
from typing import Any

import numpy as np
from numpy.typing import NDArray

from umbel.common.processes import forks

MONAI = "monai.transforms.transform"
WORD = 2**32
FEW = 16  # for fewer silos, the vector operations of `seeds_of` would take longer than one sequence after the other

# Constants of `SeedSequence`, which NumPy keeps as they are so that seeds give the same numbers in every version.
MIX_LEFT = np.uint32(0xCA01F9DD)
MIX_RIGHT = np.uint32(0x4973F715)
HALF = np.uint32(16)

Seeds = Sequence[int]  # for random, numpy and torch

SECRET_BITS = 128
TWISTER = slice(3, 3 + 624)  # where the state of torch's CPU generator, as 64-bit words, has its Mersenne Twister


def new_secret() -> int:
    return secrets.randbits(SECRET_BITS) | 1 << SECRET_BITS


def is_secret(seed: int) -> bool:
    return seed >= 1 << SECRET_BITS


def derive_secret(secret: int, *labels: object) -> int:
    """Returns another secret for each list of labels. It does not reveal the first."""
    digest = hashlib.blake2b(repr((secret, *labels)).encode(), digest_size=SECRET_BITS // 8).digest()
    return int.from_bytes(digest, "little") | 1 << SECRET_BITS


def sequence(seed: int, round_: int, silo: str) -> np.random.SeedSequence:
    """Returns a seed for (seed, round, silo) that is independent of all others and the same on every machine.

    The built-in hash of ``silo`` would differ from process to process.
    """
    if is_secret(seed):  # `SeedSequence` is no cryptographic hash
        return np.random.SeedSequence(derive_secret(seed, int(round_), silo))
    name = int.from_bytes(hashlib.sha256(silo.encode()).digest()[:8], "little")
    words: list[int] = []  # 32 bits each, the lowest first, as `SeedSequence` itself splits numbers, but twice as fast
    for number in (seed, round_, name):
        words.append(number & 0xFFFFFFFF)
        while (number := number >> 32) > 0:
            words.append(number & 0xFFFFFFFF)
    return np.random.SeedSequence(np.array(words, np.uint32))


def seeds_of(seed: int, round_: int, silos: Sequence[str]) -> list[Seeds]:
    """Returns the seeds of the default generators for each silo: the first three words of its `sequence`.

    Of many silos they are computed at once, by the steps of `SeedSequence`.
    """
    if is_secret(seed):
        return [[derive_secret(seed, int(round_), silo, number) for number in range(3)] for silo in silos]
    if len(silos) < FEW or seed >= WORD or round_ >= WORD:
        return [sequence(seed, round_, silo).generate_state(3).tolist() for silo in silos]
    names = b"".join([hashlib.sha256(silo.encode()).digest()[:8] for silo in silos])
    pool = np.empty((4, len(silos)), np.uint32)
    pool[0] = seed
    pool[1] = round_
    pool[2:] = np.frombuffer(names, "<u4").reshape(-1, 2).T
    factors = _powers(0x43B0D7E5, 0x931E8875, 17)
    pool = _hashed(pool, factors[:5])
    for source in range(4):
        others = [row for row in range(4) if row != source]
        first = 4 + 3 * source
        pool[others] = _mixed(pool[others], _hashed(pool[source], factors[first : first + 4]))
    seeds: list[Seeds] = _hashed(pool[:3], _powers(0x8B51F9DD, 0x58F38DED, 4)).T.tolist()
    return seeds


@cache
def _powers(first: int, factor: int, count: int) -> NDArray[np.uint32]:
    """Returns ``first`` × ``factor`` to the power of 0, 1, 2 and so on, as a column."""
    return np.array([[first * pow(factor, n, WORD) % WORD] for n in range(count)], np.uint32)


def _hashed(words: NDArray[np.uint32], factors: NDArray[np.uint32]) -> NDArray[np.uint32]:
    """Returns a row of hashes for each factor but the last."""
    hashed: NDArray[np.uint32] = (words ^ factors[:-1]) * factors[1:]
    return hashed ^ (hashed >> HALF)


def _mixed(one: NDArray[np.uint32], other: NDArray[np.uint32]) -> NDArray[np.uint32]:
    mixed: NDArray[np.uint32] = MIX_LEFT * one - MIX_RIGHT * other
    return mixed ^ (mixed >> HALF)


def seed_globals(seed: int, round_: int, silo: str) -> None:
    """Seeds the generators that the user's libraries use by default: random, numpy, and torch if it is imported. Keras
    takes its seeds from the first.

    TensorFlow's global seed is left unset on purpose. A traced function keeps the seed of its tracing, and each
    `tf.random.set_seed` rewinds it, so it would draw the same numbers in every round and in every simulated silo.
    """
    seed_each(*seeds_of(seed, round_, [silo])[0])


def seed_each(first: int, second: int, third: int) -> None:
    """Seeds the same generators, each with its own number."""
    random.seed(first)
    words = _expand(second, 4).tolist() if is_secret(second) else None
    np.random.seed(words or second)
    monai = sys.modules.get(MONAI)
    if monai is not None:  # its generator is shared by all transforms that have none of their own
        monai.Randomizable.R.seed([*(words or [second]), 1])
    torch = sys.modules.get("torch")
    if torch is None:
        return
    if is_secret(third):
        _seed_torch_secretly(torch, third)
    elif _has_accelerator(torch):
        torch.manual_seed(third)
    else:  # a hundred times as fast, and the same for processors
        torch.default_generator.manual_seed(third)


def _expand(secret: int, count: int) -> NDArray[np.uint32]:
    return np.frombuffer(hashlib.shake_128(b"%d" % secret).digest(4 * count), "<u4")


def _seed_torch_secretly(torch: Any, secret: int) -> None:
    """The CPU's generator takes only 32 bits from a number, which are few enough to try them all."""
    if _has_accelerator(torch):
        torch.manual_seed(secret % 2**63)
    torch.default_generator.manual_seed(secret % WORD)  # code may pass `torch.initial_seed()` to NumPy
    state = torch.default_generator.get_state()
    state.numpy().view(np.uint64)[TWISTER] = _expand(secret, TWISTER.stop - TWISTER.start)
    torch.default_generator.set_state(state)


def mix_secret(secret: int) -> None:
    """Seeds each default generator from ``secret`` and its own next numbers. Does nothing if ``secret`` is 0.

    Ranks that the user's code has seeded alike still draw the same numbers, and the others still do not.
    """
    if not secret:
        return
    torch = sys.modules.get("torch")
    of_torch = torch and torch.randint(2**62, (), generator=torch.default_generator, device="cpu").item()
    drawn = (random.getrandbits(64), np.random.bytes(8), of_torch)
    first, second, third = (derive_secret(secret, number, own) for number, own in enumerate(drawn))
    seed_each(first, second, third)
    for finder in sys.meta_path:
        if isinstance(finder, _TorchSeeder):  # a script may yet import torch
            finder.seed = third


@contextlib.contextmanager
def while_importing(seed: int = 0) -> Iterator[None]:
    """Seeds the default generators for the import of the user's module, so that a model that is made there is the same
    in each process and each run. A client gets the default seed, because a silo imports it before it knows the job.
    """
    first, second, third = seeds_of(seed, 0, [""])[0]
    random.seed(first)
    random.getrandbits(32 * forks.Inherited.draws)  # as the imports would that a fork server has done
    np.random.seed(second)
    torch = sys.modules.get("torch")
    if torch is not None:
        # `seed_each` would look for GPUs. That starts CUDA, before the module could set CUDA_VISIBLE_DEVICES.
        torch.manual_seed(third)
    finder = _TorchSeeder(third)
    sys.meta_path.insert(0, finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)


class _TorchSeeder:
    """An import hook that seeds torch as soon as the user's module has imported it. Importing torch beforehand would
    cost every other client seconds."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self._searching = False

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if name != "torch" or self._searching:
            return None
        self._searching = True
        try:
            spec = importlib.util.find_spec(name)
        finally:
            self._searching = False
        if spec is not None and spec.loader is not None:
            loader: Any = spec.loader

            def execute(torch: Any) -> None:
                del loader.exec_module
                loader.exec_module(torch)
                if is_secret(self.seed):
                    _seed_torch_secretly(torch, self.seed)
                else:
                    torch.manual_seed(self.seed)

            loader.exec_module = execute
        return spec


def generator_states() -> object | None:
    """Returns a value that changes when one of these generators is used, or None if an accelerator has more of them."""
    torch = sys.modules.get("torch")
    if torch is not None and _has_accelerator(torch):
        return None
    numpy = pickle.dumps(np.random.get_state(legacy=False))  # as bytes, because it holds an array
    monai = sys.modules.get(MONAI)
    if monai is not None:
        numpy += pickle.dumps(monai.Randomizable.R.get_state(legacy=False))
    return random.getstate(), numpy, torch and torch.get_rng_state().numpy().tobytes()


@cache
def _has_accelerator(torch: Any) -> bool:
    return bool(torch.cuda.is_available() or torch.backends.mps.is_available() or torch.xpu.is_available())
