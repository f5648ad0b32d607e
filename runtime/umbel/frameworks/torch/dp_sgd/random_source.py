"""The random numbers of DP-SGD: those for batches and noise, and those that the user's code draws."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from umbel.privacy import randomness, torch_noise
from umbel.sdk.context import Context
from umbel.sdk.seeding import new_secret, seed_globals
from umbel.sdk.transforms import seed_transforms


@dataclass(frozen=True, slots=True)
class RandomSource:
    """The random numbers for batches and noise: ``secret`` in a real silo, and seeded in a simulation."""

    uniform: Callable[[int], NDArray[np.float64]]
    normal: Callable[[Sequence[int], float, torch.dtype, torch.device], torch.Tensor]  # see `secret_normal`
    secret: bool

    @classmethod
    def of(cls, ctx: Context, secret: bool) -> RandomSource:
        if secret:
            return cls(randomness.uniform, torch_noise.secret_normal, secret)
        (seeded,) = ctx.generator.spawn(1)
        return cls(seeded.random, partial(_seeded_normal, seeded), secret)

    def seed_user_code(self, loader: Any) -> None:
        """Makes dropout and the loader's augmentation secret too, in a real silo.

        Examples take their numbers from one stream, so each example of a batch shifts those of all later ones. If the
        stream were known, their gradients would show whether it was in the batch, however small the clip.
        """
        if not self.secret:
            return
        seed_globals(new_secret(), round_=0, silo="")
        seed_transforms(loader, new_secret(), round_=0, silo="", done={})


def _seeded_normal(
    generator: np.random.Generator, shape: Sequence[int], deviation: float, dtype: torch.dtype, device: torch.device
) -> torch.Tensor:
    return torch.from_numpy(generator.standard_normal(tuple(shape))).mul_(deviation).to(dtype).to(device)
